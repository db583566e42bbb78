"""Keeps a test's fault points away from the shared brokers that it does not use.

Fault points are global, and an idle broker still writes, for example when a group member expires. It would take the
crash that another test has armed, and then hang for all its own tests.
"""

import threading
from functools import wraps

import pytest

from exactlog.storage.fault_points import ArmedAction

_OWNER = "session_fixture"
"""The attribute of a thread that names the session fixture that started it, directly or through other threads."""


class SharedBrokers:
    """A pytest plugin."""

    def __init__(self):
        self._values = {}
        self._item = None
        self._patches = pytest.MonkeyPatch()

    def pytest_configure(self):
        start, count = threading.Thread.start, ArmedAction.count

        def start_with_owner(thread):
            setattr(thread, _OWNER, _current_owner())
            start(thread)

        @wraps(count)
        def count_if_used(action):
            if self._is_used(_current_owner()):
                count(action)

        self._patches.setattr(threading.Thread, "start", start_with_owner)
        self._patches.setattr(ArmedAction, "count", count_if_used)

    def pytest_unconfigure(self):
        self._patches.undo()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._item = item

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.scope != "session":
            return (yield)
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(threading.current_thread(), _OWNER, fixturedef, raising=False)
            value = self._values[fixturedef] = yield
        return value

    def _is_used(self, owner):
        return owner not in self._values or (self._item.funcargs or {}).get(owner.argname) is self._values[owner]


def _current_owner():
    return getattr(threading.current_thread(), _OWNER, None)
