"""A test that measures its whole process does not see the threads of other tests, and keeps its outcome."""

import re
import subprocess
import sys

from tests.architecture.tree import PROJECT

CONFTEST = """
from tests.support.own_process import OwnProcess

def pytest_configure(config):
    config.pluginmanager.register(OwnProcess("-o", "markers=own_process"))
"""
TESTS = """
import threading, tracemalloc, pytest

def test_leaves_a_thread():
    threading.Thread(target=threading.Event().wait, daemon=True).start()

@pytest.mark.own_process
@pytest.mark.parametrize("thread_count", [1, 2])
def test_marked(thread_count):
    tracemalloc.start()
    assert threading.active_count() == thread_count

@pytest.mark.own_process
def test_skipped():
    pytest.skip("no reason")

def test_unmarked():
    tracemalloc.start()
"""


def test_marked_test_runs_alone_and_an_unmarked_one_cannot_trace_memory(tmp_path, monkeypatch):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_all.py").write_text(TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(PROJECT))
    command = [sys.executable, "-m", "pytest", "-v", "-o", "markers=own_process"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert re.findall(r"^test_all.py::(\S+) (\w+)", done.stdout, re.MULTILINE) == [
        ("test_leaves_a_thread", "PASSED"),
        ("test_marked[1]", "PASSED"),
        ("test_marked[2]", "FAILED"),
        ("test_skipped", "SKIPPED"),
        ("test_unmarked", "FAILED"),
    ], done.stdout + done.stderr
    assert "assert 1 == 2" in done.stdout
    assert "SKIPPED (no reason)" in done.stdout
    assert "Mark this test `own_process`" in done.stdout
