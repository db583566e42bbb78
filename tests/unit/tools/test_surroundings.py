"""The build and the tests adapt to a machine's memory, compiler, Java and virtual environment."""

import subprocess
import sys
import venv

import pytest

from exactlog import compiled
from tests.architecture.tree import files_below
from tests.peers import PROJECT, PeerMissingError, require_tools
from tools import jobs
from tools.compile import compile_in_place


def script(path, body):
    path.write_text(f"#!/bin/sh\n{body}\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(("cores", "memory_gib", "workers"), [(2, 24, 4), (32, 8, 6), (8, 2, 1), (96, 512, 16)])
def test_workers_fit_the_cores_and_the_memory(monkeypatch, cores, memory_gib, workers):
    monkeypatch.setattr(jobs, "cores", lambda: cores)
    monkeypatch.setattr(jobs, "memory_bytes", lambda: memory_gib * jobs.GIB)

    assert jobs.workers() == workers


@pytest.mark.parametrize("compiler", ["no-such-compiler", "false"])
def test_unusable_compiler_is_reported_before_any_module_is_translated(tmp_path, monkeypatch, capsys, compiler):
    monkeypatch.setenv("CC", compiler)

    compile_in_place(compiled.BROKER._replace(directory=tmp_path))

    printed = capsys.readouterr()
    assert printed.out == ""
    assert "needs a C compiler" in printed.err


@pytest.mark.parametrize("body", ["""echo 'openjdk version "11.0.2"' >&2""", "echo 'No runtime' >&2; exit 1"])
def test_java_that_cannot_run_spark_counts_as_missing(tmp_path, monkeypatch, body):
    script(tmp_path / "java", body)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("JAVA_HOME", raising=False)

    with pytest.raises(PeerMissingError, match="JDK"):
        require_tools("java")


def test_virtual_environment_is_usable_unless_it_is_missing_or_another_python_is_named(tmp_path):
    def is_usable(python):
        return subprocess.call([PROJECT / "tools" / "venv-is-usable", tmp_path / "venv", python]) == 0

    assert not is_usable("")
    venv.create(tmp_path / "venv", symlinks=True)

    assert is_usable("")
    assert is_usable(sys.executable)
    assert not is_usable(script(tmp_path / "other python", "echo 3.12.0"))


def test_project_files_omit_ignored_files_editor_settings_and_virtual_environments(tmp_path):
    for name in ("a.py", ".ci/run", "dist/a.whl", ".idea/a.xml", "env/pyvenv.cfg", "env/lib/a.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    (tmp_path / ".gitignore").write_text("dist/\n")

    assert sorted(files_below(tmp_path)) == [tmp_path / name for name in (".ci/run", ".gitignore", "a.py")]
