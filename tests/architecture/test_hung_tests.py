"""A test that its timeout cannot end still fails the run, which shows where it hung."""

import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT

CONFTEST = """
from tests.support.hung_tests import HungTests

def pytest_configure(config):
    config.pluginmanager.register(HungTests(grace_s=2))
"""
TESTS = """
import signal, threading, pytest

pytestmark = pytest.mark.timeout(1)

def hang():
    threading.Event().wait()

@pytest.fixture
def server():
    yield
    hang()

def test_call():
    hang()

def test_teardown(server):
    pytest.fail("first", pytrace=False)

signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGALRM})  # as if native code ran
"""


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.parametrize("name", ["test_call", "test_teardown"])
def test_hung_test_ends_the_process_with_its_stack(tmp_path, monkeypatch, name):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_hangs.py").write_text(TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(PROJECT))
    command = [sys.executable, "-m", "pytest", "-p", "pytest_timeout", "--tb=no", f"test_hangs.py::{name}"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)

    assert done.returncode == 1, done.stdout + done.stderr
    assert " in hang\n" in done.stderr
