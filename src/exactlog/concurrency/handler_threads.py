"""The threads in which an application's handlers run.

Such a thread must be a daemon, or a program that ends during a run would never exit. But a new thread copies the
attribute `daemon` of the thread that creates it, so Python would kill the handler's own threads at the exit too.

So the attribute has two values. Python's shutdown and all other threads see a daemon. The code in the thread sees the
value of the thread that created it, and passes that on, as if no thread of ours were between them.
"""

import threading
from collections.abc import Callable
from functools import cache


def handler_thread(target: Callable[[], object], *, name: str) -> threading.Thread:
    """Return an unstarted daemon thread, whose own threads are daemons only if the caller is one."""
    return _subclass_of(threading.Thread)(target, name)


@cache
def _subclass_of(base: type[threading.Thread]) -> Callable[[Callable[[], object], str], threading.Thread]:
    """Define the class late, because gevent can replace `Thread` after the import. The original's `join` would hang."""

    class HandlerThread(base):  # type: ignore[misc, valid-type]
        def __init__(self, target: Callable[[], object], name: str) -> None:
            super().__init__(target=target, name=name, daemon=True)
            self._is_creator_daemon = threading.current_thread().daemon

        @property
        def daemon(self) -> bool:
            is_seen_from_inside = self.ident == threading.get_ident()
            return self._is_creator_daemon if is_seen_from_inside else True

    return HandlerThread
