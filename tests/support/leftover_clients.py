"""Frees the librdkafka clients that a test leaves behind.

A client reconnects until it is freed. Its threads write each failure to the standard error, which pytest does not
capture between tests. A client in a reference cycle, such as one in the frames of an expected exception, would live
through many tests, because a test run collects garbage rarely. A collection after every test would be too slow.
"""

import gc
from contextlib import suppress
from pathlib import Path

import pytest
from _pytest.logging import caplog_records_key


def running_clients() -> set[str]:
    """Return the id of each client's main thread. Only Linux lists the threads that Python did not start."""
    found = set()
    for thread in Path("/proc/self/task").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):  # the thread has just ended
            if (thread / "comm").read_bytes() == b"rdk:main\n":
                found.add(thread.name)
    return found


class LeftoverClients:
    """A plugin that collects garbage after each test that has left a new client running."""

    def __init__(self):
        self._known = set()

    @pytest.hookimpl(wrapper=True, trylast=True)  # innermost, so that the output is still captured
    def pytest_runtest_teardown(self, item):
        yield
        # pytest would keep these a little longer. A logged exception refers to the test's frame, and so to its clients.
        item.funcargs.clear()
        for records in item.stash.get(caplog_records_key, {}).values():
            records.clear()
        if running_clients() - self._known:
            gc.collect()
            self._known = running_clients()
