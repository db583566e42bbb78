"""A program that interrupts the calls of blocking handles at one point after another, and prints each broken promise.

    python -m tests.contract.interruptions.signal_sweep ADDRESS FOLDER POINTS HANDLE:CALL:EVENT...

POINTS is `all`, or the size of an evenly spaced sample for each case. It is a program because a deadlock would stop the
test run, and because its exit is part of the contract.
"""

import faulthandler
import gc
import logging
import sys
import tempfile
from concurrent.futures import CancelledError
from functools import partial
from pathlib import Path

from exactlog.errors import OutcomeUnknownError
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.wal import ApplyFailedError
from tests.contract.interruptions.blocking_handles import HANDLES, PlainProcessor
from tests.contract.interruptions.signal_points import Signal

EVENTS = {"timeout": TimeoutError, "ctrl-c": KeyboardInterrupt, "close": None, "close-and-exit": SystemExit}
"""The exception of each signal handler. A `TimeoutError` is both an ordinary exception and an `OSError`."""
HANG_S = 120


class Sweep:
    """One handle, whose call meets the same event again and again."""

    def __init__(self, row, call, event):
        self._row = row
        self._call = call
        self._event = event
        self._raised = None
        self._last = 0
        self._acknowledged = set()
        self._is_in_record = False
        self.place = None

    def run(self, points):
        self._row.open()
        self._write()
        self._attempt(None)  # fills the caches, so that the next count is that of a usual call
        count = self._attempt(None)
        size = count if points == "all" else min(int(points), count)
        for index in range(size):
            self._attempt(1 + (2 * index + 1) * count // (2 * size))
        self.place = "the end"
        self._close()
        self._check_data(self._row.stored())

    def _attempt(self, point):
        faulthandler.dump_traceback_later(HANG_S, exit=True)
        row = self._row
        if self._call == "open":
            self._close()
        signal = Signal(self._handle_signal, partial(self._is_due, point))
        self._raised = None
        error = signal.during(self._write if self._call == "write" else getattr(row, self._call))
        self.place = signal.place
        self._check_exception(error)
        if self._call == "open":  # the traceback has the only reference to a handle that was never returned
            error = self._raised = None
            gc.collect()
        elif signal.place and "close" in self._event:
            self._check_unlocked()
        if self._call in {"open", "close"} or "close" in self._event:
            self._reopen()
        try:
            self._write()
        except row.closed_errors:
            if not row.stops_at_interrupt:
                raise
            self._reopen()
            self._write()
        if self._call == "read":
            self._check_data(row.read())
        return signal.count

    def _is_due(self, point, number, place):
        if number == point:
            print(number, place, file=sys.stderr)  # explains a hang
        return number == point

    def _handle_signal(self):
        self._is_in_record = _is_inside("HandlerCaller._handle")
        if "close" in self._event:
            self._row.close()
        if kind := EVENTS[self._event]:
            self._raised = kind("from the signal handler")
            raise self._raised

    def _check_exception(self, error):
        if error is self._raised:
            return
        if self._event == "timeout":  # inside the user's function, it is that function's failure
            if error is None and self._is_in_record:
                return
            if isinstance(error, ApplyFailedError) and error.__cause__ is self._raised:
                return
        if self._event == "close" and error is not None:
            is_unknown = isinstance(error.__cause__, OutcomeUnknownError)
            if is_unknown or isinstance(error, (*self._row.closed_errors, OutcomeUnknownError, CancelledError)):
                return
        self.report(f"the caller got {error!r}")

    def _write(self):
        self._last += 1
        self._row.write(self._last)
        self._acknowledged.add(self._last)

    def _close(self):
        self._row.close()
        self._check_unlocked()

    def _check_unlocked(self):
        if self._row.is_embedded:
            DirectoryLock(str(self._row.data_dir)).release()

    def _reopen(self):
        self._close()
        self._row.open()

    def _check_data(self, stored):
        needed = range(1, self._last + 1) if isinstance(self._row, PlainProcessor) else self._acknowledged
        if stored != sorted(set(stored)) or not set(stored).issuperset(needed):
            self.report(f"it has {stored}, and lacks {sorted(set(needed) - set(stored))}")

    def report(self, problem):
        print(f"{type(self._row).__name__}.{self._call}, {self._event} in {self.place}: {problem}", flush=True)


def _is_inside(function):
    frame = sys._getframe()
    while frame is not None and frame.f_code.co_qualname != function:
        frame = frame.f_back
    return frame is not None


def main(address, folder, points, *cases):
    logging.disable(logging.CRITICAL)
    gc.freeze()  # makes the collections cheap
    for case in cases:
        handle, call, event = case.split(":")
        sweep = Sweep(HANDLES[handle](address, Path(tempfile.mkdtemp(dir=folder))), call, event)
        try:
            sweep.run(points)
        except Exception as error:  # noqa: BLE001  the other cases still run
            sweep.report(f"a later call raised {error!r}")


if __name__ == "__main__":
    main(*sys.argv[1:])
