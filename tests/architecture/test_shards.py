"""Workers that collect only their own files still run every test once, and report every failure."""

import os
import subprocess
import sys

import pytest

from tests.peers import PROJECT

CONFTEST = """
from tests.conftest import pytest_addoption, pytest_configure_node, pytest_xdist_make_scheduler
from tests.support.shards import configure_shards as pytest_configure
"""
PASSING = """
with open("imports", "a") as imports:
    imports.write(".")
def test(): pass
"""


@pytest.mark.sample(1)
@pytest.mark.parametrize("broken", ["def test(): assert False", "import missing", "import os\ndef test(): os._exit(0)"])
def test_each_file_is_collected_once_and_a_broken_one_fails_the_run(tmp_path, broken):
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for number, text in enumerate([PASSING, PASSING, PASSING, broken]):
        (tmp_path / "tests" / f"test_{number}.py").write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "xdist", "-n", "2"]
    environment = os.environ | {"PYTHONPATH": str(PROJECT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    assert done.returncode == 1, done.stdout + done.stderr
    assert "3 passed" in done.stdout
    assert (tmp_path / "imports").read_text() == "..."
