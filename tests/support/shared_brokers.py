"""Keeps a test's fault points and log records apart from the shared brokers that it does not use.

Fault points and loggers are global, and an idle broker still writes, for example when a group member expires. It would
take the crash that another test has armed, and then hang for all its own tests. Its warnings would fail a test that
expects none.
"""

import logging
import threading
from functools import wraps

import pytest

from exactlog.storage.fault_points import ArmedAction

_OWNER = "shared_fixture"
"""The attribute of a thread that names the shared fixture that started it, directly or through other threads."""


class SharedBrokers:
    """A pytest plugin."""

    def __init__(self):
        self._started = set()
        self._item = None
        self._patches = pytest.MonkeyPatch()

    def pytest_configure(self):
        start = threading.Thread.start

        def start_with_owner(thread):
            setattr(thread, _OWNER, _current_owner())
            start(thread)

        self._patches.setattr(threading.Thread, "start", start_with_owner)
        self._patches.setattr(ArmedAction, "count", self._only_if_used(ArmedAction.count))
        self._patches.setattr(logging.Logger, "handle", self._only_if_used(logging.Logger.handle))

    def pytest_unconfigure(self):
        self._patches.undo()

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item):
        self._item = item

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.scope == "function":
            return (yield)
        self._started.discard(fixturedef)  # an earlier file may have started and ended it
        with pytest.MonkeyPatch.context() as patches:
            patches.setattr(threading.current_thread(), _OWNER, fixturedef, raising=False)
            value = yield
        self._started.add(fixturedef)
        return value

    def _only_if_used(self, method):
        @wraps(method)
        def call_if_used(*arguments):
            if self._is_used(_current_owner()):
                method(*arguments)

        return call_if_used

    def _is_used(self, owner):
        # Unlike `funcargs`, the request also has the fixtures from `getfixturevalue`. It is false between tests.
        request = getattr(self._item, "_request", None)
        return owner not in self._started or (request and request._fixture_defs.get(owner.argname) is owner)


def _current_owner():
    return getattr(threading.current_thread(), _OWNER, None)
