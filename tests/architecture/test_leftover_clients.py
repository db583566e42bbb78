"""A Kafka client that a test leaves behind is freed before the next test, so it writes no errors among the dots."""

import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT

CONFTEST = """
import gc
from tests.support.leftover_clients import LeftoverClients

def pytest_configure(config):
    gc.disable()
    config.pluginmanager.register(LeftoverClients())
"""
TESTS = """
import logging, confluent_kafka, pytest
from tests.support.leftover_clients import running_clients

@pytest.fixture
def cycle():
    cycle = [confluent_kafka.Producer({})]
    cycle.append(cycle)
    return cycle

def test_first(cycle):
    logging.error("%s", cycle)
    assert running_clients()

def test_second():
    assert not running_clients()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists a client's threads")
def test_client_in_a_cycle_a_fixture_and_a_log_record_is_freed(tmp_path, monkeypatch):
    (tmp_path / "conftest.py").write_text(CONFTEST)
    (tmp_path / "test_two.py").write_text(TESTS)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(PROJECT))

    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert " 2 passed " in done.stdout, done.stdout + done.stderr
