"""Python's own tools show the public names, the hints of errors, and the extras that are missing."""

import pickle
import subprocess
import sys
import traceback
from importlib import import_module

import pytest

from exactlog.errors import ConfigError
from exactlog.extras import install_hint
from tests.support.missing_packages import declared

WITHOUT_EXTRAS = "import sys; sys.modules.update(pyspark=None, pyarrow=None, deltalake=None, eventsourcing=None)\n"


def run_without_extras(program):
    return subprocess.run([sys.executable, "-c", WITHOUT_EXTRAS + program], capture_output=True, text=True, check=False)


@pytest.mark.parametrize("name", ["backup", "client", "errors", "journal", "monitoring", "pipeline", "testing", "wal"])
def test_dir_lists_every_public_name(name):
    module = import_module(f"exactlog.{name}")

    assert set(module.__all__) <= set(dir(module))


@pytest.mark.slow
def test_pydoc_describes_the_errors_without_spark():
    done = run_without_extras("help('exactlog.errors')")

    assert "class RegionFenced" in done.stdout, done.stderr


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("program", "extra"),
    [
        ("from exactlog.pipeline import ExactlogDataSource", "spark"),
        ("import exactlog.journal.eventsourcing", "eventsourcing"),
    ],
)
def test_import_names_the_missing_extra(program, extra):
    assert run_without_extras(program).stderr.endswith(f"hint: {install_hint(extra)}\n")


def test_install_hint_needs_no_clone():
    assert f" '{declared('confluent-kafka')}' '{declared('uvloop')}'`" in install_hint("kafka", "speed")


def test_traceback_shows_the_current_hint_once_and_keeps_other_notes():
    error = ConfigError("bad key", hint="first advice")
    error.add_note("while starting")
    error.hint = "better advice"

    for shown in (error, pickle.loads(pickle.dumps(error))):
        assert shown.hint == "better advice"
        assert traceback.format_exception_only(shown)[1:] == ["hint: better advice\n", "while starting\n"]
