"""Runs a signal handler at a chosen point of a call, without a timer.

Python runs a handler when a function begins or a C function returns. A profiler is told of both, and its exception
reaches the program in the same way. A call into another package counts as one point, at its return.
"""

import inspect
import sys
from collections import Counter
from pathlib import Path

import exactlog

_PRODUCT = str(Path(exactlog.__file__).parent)
_SUSPENDS = inspect.CO_GENERATOR | inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR
_DISCARD_EXCEPTIONS = {"__del__", "_authorize", "_release_in_thread"}
"""Python and SQLite discard every exception of these callbacks."""


class Signal:
    """Calls `handler` at the first point for which `is_due(number, description)` is true.

    Attributes:
        count: the number of points so far. Only the first `repeats_max` visits of a place count, so a wait adds none.
        place: the description of the point at which the handler ran, or None.
    """

    def __init__(self, handler, is_due, repeats_max=2):
        self.count = 0
        self.place = None
        self._handler = handler
        self._is_due = is_due
        self._repeats_max = repeats_max
        self._visits = Counter()

    def during(self, call):
        """Call a function, and return its exception or None."""
        sys.setprofile(self._observe)
        try:
            call()
        except BaseException as error:  # noqa: BLE001  the caller checks it
            return error
        finally:
            sys.setprofile(None)
        return None

    def _observe(self, frame, event, argument):
        point = _point(frame, event, argument)
        if point is None:
            return
        frame, description = point
        key = (frame.f_code, frame.f_lasti, frame.f_back.f_code)
        self._visits[key] += 1
        if self._visits[key] > self._repeats_max or _discards_exceptions(frame):
            return
        self.count += 1
        place = f"{frame.f_code.co_qualname} {description}"
        if self._is_due(self.count, place):
            self.place = f"{place}, line {frame.f_lineno}, called by {frame.f_back.f_code.co_qualname}"
            sys.setprofile(None)
            self._handler()


def _point(frame, event, argument):
    """Return the product's frame and a description if an event is a point.

    No Python code can protect the end of `__enter__` or the start of `__exit__`, so they are left out.
    """
    code = frame.f_code
    if event == "c_return":
        is_point = _is_ours(frame) and argument.__name__ != "__enter__"
        return (frame, f"after {argument.__name__}") if is_point else None
    if code.co_flags & _SUSPENDS or code.co_name in {"__enter__", "__exit__", "__del__"}:
        return None
    if event == "call" and _is_ours(frame):
        return frame, "at its start"
    if event == "return" and not _is_ours(frame) and _is_ours(frame.f_back) and not _is_weak_callback(code):
        return frame.f_back, f"after {code.co_name}"
    return None


def _is_ours(frame):
    return frame is not None and frame.f_code.co_filename.startswith(_PRODUCT)


def _is_weak_callback(code):
    return "weakref" in code.co_filename and code.co_name in {"remove", "_remove", "__call__"}


def _discards_exceptions(frame):
    while frame is not None and frame.f_code.co_name not in _DISCARD_EXCEPTIONS:
        frame = frame.f_back
    return frame is not None
