"""Ends a test process that its timeout did not free, and prints the stack of each thread.

pytest-timeout raises one exception from a signal handler. Native code can block that handler, a finalizer discards the
exception, and a cleanup can hang again after it. The run would then wait forever without naming the test.
faulthandler's timer works in all these cases, because its thread needs neither a signal nor the interpreter's lock.
"""

import faulthandler

import pytest
from _pytest.faulthandler import fault_handler_stderr_fd_key
from pytest_timeout import is_debugging

_TIMEOUT_S = pytest.StashKey[float]()


class HungTests:
    """A plugin that gives a test `grace_s` after its timeout to fail in the usual way."""

    def __init__(self, grace_s=60):
        self._grace_s = grace_s

    def pytest_timeout_set_timer(self, item, settings):
        item.stash[_TIMEOUT_S] = settings.timeout
        self._start_timer(item)

    @pytest.hookimpl(trylast=True)
    def pytest_exception_interact(self, node):
        """Limit the teardown of a failed test, because a failure cancels both timers."""
        self._start_timer(node)

    def pytest_runtest_logfinish(self):
        faulthandler.cancel_dump_traceback_later()

    def _start_timer(self, node):
        if _TIMEOUT_S in node.stash and not is_debugging():
            uncaptured = node.config.stash[fault_handler_stderr_fd_key]
            faulthandler.dump_traceback_later(node.stash[_TIMEOUT_S] + self._grace_s, exit=True, file=uncaptured)
