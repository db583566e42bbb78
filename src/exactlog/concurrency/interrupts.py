"""Lets a blocking handle close although a signal handler runs in the middle of its code.

Python runs a signal handler in the main thread, after whichever call that thread has just made. The handler can raise
an exception, as Ctrl-C and time limits do, or it can call the very handle that it has interrupted.
"""

import threading
from collections.abc import Callable


def despite_interrupt(cleanup: Callable[[], object]) -> None:
    """Run an idempotent cleanup, and complete it before raising an exception. A second exception ends it."""
    try:
        cleanup()
    except BaseException:
        cleanup()
        raise


class CloseGuard(threading.local):
    """Postpones a close until its own thread has left a call that the close would wait for.

    A signal handler or a callback runs on top of the interrupted call, which keeps its locks until the handler ends.
    A close that waited for those locks would wait forever.
    """

    def __init__(self) -> None:
        self._postponed: dict[int, list[Callable[[], object]]] = {}
        """The closes that arrived during each guarded call, by the id of its thread or greenlet. If gevent patched
        Python after the import, all greenlets share this thread-local."""

    def call[**P, Result](self, function: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        """Call a function, and then any close that arrived meanwhile, even if the function has raised."""
        caller = threading.get_ident()
        if caller in self._postponed:
            return function(*args, **kwargs)
        postponed: list[Callable[[], object]] = []
        try:
            self._postponed[caller] = postponed
            return function(*args, **kwargs)
        finally:
            del self._postponed[caller]
            for close in postponed:
                self.close(close)

    def close(self, close: Callable[[], object]) -> None:
        """Run an idempotent close to its end: now, or when this thread leaves its guarded call."""
        if (postponed := self._postponed.get(threading.get_ident())) is None:
            self.call(despite_interrupt, close)
        else:
            postponed.append(close)
