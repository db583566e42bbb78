"""A leak fails the run and names the test that opened it, unless an outside client has leaked its own socket."""

import os
import re
import subprocess
import sys

import pytest

from tests.architecture.tree import PROJECT

CONFTEST = """
import gc, socket, pytest
from tests.support.leaks import Leaks

def pytest_configure(config):
    gc.disable()
    config.pluginmanager.register(Leaks())

@pytest.fixture(scope="session")
def server():
    with socket.create_server(("127.0.0.1", 0)) as listening:
        yield listening

@pytest.fixture
def leak():
    cycle = []
    cycle.append(cycle)
    return cycle.append
"""
OWN_LEAKS = """
import asyncio, socket, sqlite3, types, psycopg

def test_socket(leak):
    leak(socket.socket())

def test_stream(leak, server):
    leak(asyncio.run(asyncio.open_connection(*server.getsockname())))

def test_sqlite(leak):
    leak(sqlite3.connect(":memory:"))

def test_postgresql(leak):
    leak(psycopg.Connection(types.SimpleNamespace(status=psycopg.pq.ConnStatus.OK)))

def test_without_a_leak():
    socket.socket().close()
"""
OUTSIDE_LEAKS = """
import asyncio, gc
from unittest.mock import AsyncMock
from aiokafka.conn import AIOKafkaConnection
from kafka.net.inet import KafkaNetSocket

in_use = []

def test_kafka_python(leak, server):
    opened = KafkaNetSocket().socket(server.family)
    opened.connect(server.getsockname())
    leak(opened)
    in_use.append(KafkaNetSocket().socket(server.family))

def test_aiokafka(leak, server):
    async def connect():
        connection = AIOKafkaConnection(*server.getsockname())
        connection._do_version_lookup = AsyncMock()
        await connection.connect()
        return connection

    leak(asyncio.run(connect()))

def test_collection():
    gc.collect()

def test_only_the_leaked_sockets_are_closed(server):
    assert in_use[0].fileno() >= 0
    for _ in range(2):
        with server.accept()[0] as accepted:
            accepted.settimeout(60)
            assert accepted.recv(1) == b""
"""


@pytest.fixture
def run(tmp_path):
    def run(tests, *options):
        (tmp_path / "conftest.py").write_text(CONFTEST)
        (tmp_path / "test_it.py").write_text(tests)
        command = [sys.executable, "-m", "pytest", "-Werror", "-Wignore::DeprecationWarning", *options]
        environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTHONPATH": str(PROJECT)}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

    return run


def test_own_leak_fails_a_run_with_workers_and_names_its_test(run):
    done = run(OWN_LEAKS, "-p", "xdist.plugin", "-n", "1")

    expected = {"socket", "stream", "postgresql", "sqlite"}
    assert set(re.findall(r"test_it.py::test_(\w+) did not close", done.stdout)) == expected, done.stdout + done.stderr
    assert done.returncode == pytest.ExitCode.TESTS_FAILED


def test_socket_that_an_outside_client_leaks_is_closed_and_fails_no_test(run):
    done = run(OUTSIDE_LEAKS)

    assert " 4 passed " in done.stdout, done.stdout + done.stderr
    assert (done.returncode, done.stderr) == (0, "")
