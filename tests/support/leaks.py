"""Names the test that opened a leaked socket or database connection, and closes the sockets that outside clients leak.

Python warns of a leak when it collects the object, which can be hundreds of tests later. So the opener is recorded at
the opening. The key is the descriptor or the address, because some warnings have only that text and not the object.

kafka-python and aiokafka leak sockets even if they are used correctly, for example after a refused connection. The
plugin keeps a reference to each of their sockets. The collector then cannot close one, so its descriptor still
identifies it when asyncio warns of the transport around it.
"""

import gc
import re
import socket
import sqlite3
import sys
from functools import wraps
from types import SimpleNamespace
from typing import NamedTuple

import psycopg
import pytest
from _pytest.unraisableexception import collect_unraisable

OUTSIDE_CLIENTS = frozenset({"aiokafka", "kafka"})
_KEY = re.compile(r"fd=\d+|0x[0-9a-f]+")


class Opener(NamedTuple):
    test: str
    module: str
    line: int

    @property
    def is_outside_client(self):
        return self.module.partition(".")[0] in OUTSIDE_CLIENTS


class Leaks:
    """A pytest plugin."""

    def __init__(self):
        self._test = "the collection of the tests"
        self._openers = {}
        self._outside_sockets = {}
        self._patches = pytest.MonkeyPatch()

    def pytest_sessionstart(self):
        self._call_after(socket.socket, "__init__", self._note_socket)
        self._call_after(psycopg.BaseConnection, "__init__", self._note_connection)
        self._call_after(sqlite3, "connect", self._note_connection)
        self._call_after(sqlite3.dbapi2, "connect", self._note_connection)
        # pytest restores the original hook after its last collection.
        self._report = sys.unraisablehook
        sys.unraisablehook = self._report_with_opener

    def pytest_unconfigure(self):
        self._patches.undo()
        for each in list(self._outside_sockets.values()):
            each.close()

    def pytest_runtest_logstart(self, nodeid):
        self._test = nodeid

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item, nextitem):
        yield
        if nextitem is None:
            # pytest's own last collection is too late to fail a run that has workers.
            gc.collect()
            collect_unraisable(item.config)
        for key in list(self._outside_sockets):
            if sys.getrefcount(self._outside_sockets[key]) == 2:  # only the dict and the argument refer to it
                self._outside_sockets.pop(key).close()

    def _call_after(self, owner, name, note):
        original = getattr(owner, name)

        @wraps(original)
        def open_and_note(*arguments, **options):
            result = original(*arguments, **options)
            note(arguments[0] if name == "__init__" else result)
            return result

        self._patches.setattr(owner, name, open_and_note)

    def _note_socket(self, opened):
        opener = self._openers[f"fd={opened.fileno()}"] = self._opener()
        if opener.is_outside_client:
            self._outside_sockets[id(opened)] = opened

    def _note_connection(self, opened):
        self._openers[hex(id(opened))] = self._opener()

    def _opener(self):
        """Return the running test, and the nearest caller outside the standard library."""
        frame = sys._getframe()
        while True:
            module = frame.f_globals.get("__name__", "")
            is_skipped = module == __name__ or module.partition(".")[0] in sys.stdlib_module_names
            if not is_skipped or frame.f_back is None:
                return Opener(self._test, module, frame.f_lineno)
            frame = frame.f_back

    def _report_with_opener(self, unraisable):
        opener = self._openers.get(_key_of(unraisable))
        if opener is None:
            self._report(unraisable)
        elif not opener.is_outside_client:
            message = f"{opener.test} did not close what it opened in {opener.module}, line {opener.line}"
            details = {name: getattr(unraisable, name) for name in ("exc_type", "exc_value", "exc_traceback")}
            self._report(SimpleNamespace(err_msg=message, object=unraisable.exc_value, **details))


def _key_of(unraisable):
    """Return the key of the socket or database connection that a warning is about, if any."""
    if unraisable.exc_type is not ResourceWarning:
        return None
    text = str(unraisable.exc_value)
    if text.startswith(("unclosed <socket", "unclosed <ssl", "unclosed database")) or "deleted while still" in text:
        return _KEY.search(text)[0]
    if unraisable.exc_traceback is None or unraisable.exc_traceback.tb_frame.f_code.co_name != "__del__":
        return None
    finalized = unraisable.exc_traceback.tb_frame.f_locals.get("self")
    stream = finalized._writer if text.startswith("Unclosed AIOKafkaConnection") else finalized
    wrapped = stream.get_extra_info("socket") if hasattr(stream, "get_extra_info") else None
    if wrapped is None:
        return None
    # The collector may have closed the socket first. A transport still shows the descriptor that it had.
    return next(iter(re.findall(r"fd=\d+", text)), f"fd={wrapped.fileno()}")
