"""The helpers that keep tests independent of timing and of other processes' ports."""

import ast
import socket

import pytest

from demo.ports import reserve_ports
from tests.support.parts import TESTS
from tests.support.waiting import WaitTimeoutError, async_wait_until, wait_until


def test_wait_returns_the_first_true_result():
    assert wait_until(iter([None, 0, "found", "later"]).__next__) == "found"
    assert wait_until(iter([51, 51, 0, 7]).__next__, accept=lambda code: code != 51) == 0


def test_wait_fails_at_the_deadline_with_the_description():
    with pytest.raises(WaitTimeoutError, match="the end of the log"):
        wait_until(lambda: False, timeout_s=0.01, describe=lambda: "the end of the log")


async def test_asynchronous_condition_is_awaited_and_never_taken_for_true():
    async def is_ready():
        return False

    with pytest.raises(WaitTimeoutError):
        await async_wait_until(is_ready, timeout_s=0.01)
    with pytest.raises(TypeError):
        wait_until(is_ready)


def test_no_test_module_defines_another_wait_until():
    sources = {path: path.read_text() for path in TESTS.rglob("*.py")}
    defining = [
        path.relative_to(TESTS).as_posix()
        for path, source in sources.items()
        if "def wait_until" in source
        and any(getattr(node, "name", "") == "wait_until" for node in ast.parse(source).body)
    ]

    assert defining == ["support/waiting.py"]


def test_reserved_port_rejects_clients_until_a_server_listens_and_allows_a_restart():
    (port,) = reserve_ports(1)
    for _ in range(2):
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        with socket.create_server(("127.0.0.1", port)):
            socket.create_connection(("127.0.0.1", port)).close()
