"""Keeps a cleanup that waits for other threads from blocking a finalizer.

Python finalizes an abandoned generator or object in whichever thread starts a garbage collection. That can be an event
loop's thread, or a thread that the loop needs, such as a store's. A cleanup that waited there would wait for itself.
Finalizers also run at exit, when Python has already stopped all daemon threads.
"""

import atexit
import gc
import sys
import threading
from collections.abc import Callable
from functools import partial, wraps
from operator import methodcaller
from typing import Final

from exactlog.concurrency.host_process import has_green_threads


class _ThreadState(threading.local):
    """Records whether a thread runs the garbage collector, which reads `start` before its work and `stop` after it.

    The callback consists only of built-in functions. A Python function would also run pending signal handlers, and
    the collector discards a callback's exception, so the application would miss a Ctrl-C.
    """

    is_collecting = False
    start = property(methodcaller("__setattr__", "is_collecting", True))  # noqa: FBT003  it takes no keywords
    stop = property(methodcaller("__setattr__", "is_collecting", False))  # noqa: FBT003


_state: Final = _ThreadState()
_callback: Final = partial(getattr, _state)
gc.callbacks.append(_callback)
if has_green_threads():  # gevent's `threading.local` raises an error in the collections of Python's shutdown
    atexit.register(gc.callbacks.remove, _callback)

_last_thread: threading.Thread | None = None  # needs no lock, because only one collection runs at a time


def safe_in_finalizer[**P](cleanup: Callable[P, None]) -> Callable[P, None]:
    """Make a cleanup run in a new thread if the garbage collector calls it, and not at all during Python's shutdown.

    Any other caller, including an `atexit` function, runs the cleanup itself and receives its exception.
    """
    is_finalizing = sys.is_finalizing  # the shutdown clears this module's globals

    @wraps(cleanup)
    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        if is_finalizing():
            return
        if _state.is_collecting:
            _defer(partial(cleanup, *args, **kwargs))
        else:
            cleanup(*args, **kwargs)

    return call


def _defer(cleanup: Callable[[], None]) -> None:
    """Run a cleanup after the earlier ones, so that a block ends before the handle around it is closed."""
    global _last_thread  # noqa: PLW0603
    earlier = _last_thread

    def run() -> None:
        if earlier is not None:
            earlier.join()
        cleanup()

    thread = threading.Thread(target=run, name="exactlog-cleanup", daemon=True)
    thread.start()
    _last_thread = thread
