"""Stops the running processors on a signal, without taking the signal away from the application."""

import logging
import os
import signal
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Final

_logger = logging.getLogger("exactlog.eos")

GRACE_S: Final = 10.0


class _SigtermHandler:
    """The signal handler. Overlapping runs share one, so they can end in any order.

    Attributes:
        runs: the stop function of each run, and whether the run shares the process with other work.
    """

    def __init__(self) -> None:
        self.previous = signal.getsignal(signal.SIGTERM) or signal.SIG_DFL
        self.runs: dict[Callable[[], None], bool] = {}
        self._is_overdue = False

    def __call__(self, number: int, frame: FrameType | None) -> None:
        for stop in self.runs:
            stop()
        if callable(self.previous):
            self.previous(number, frame)
        elif self.previous == signal.SIG_DFL and self.is_installed():
            if self._is_overdue or not self.runs:
                signal.signal(number, signal.SIG_DFL)
                signal.raise_signal(number)
            elif any(self.runs.values()):
                timer = threading.Timer(GRACE_S, self._raise_again)
                timer.daemon = True
                timer.start()

    def is_installed(self) -> bool:
        return signal.getsignal(signal.SIGTERM) is self

    def _raise_again(self) -> None:
        if self.runs:
            _logger.warning(
                "The process ends, although a worker has not stopped within %g s of SIGTERM. Its uncommitted "
                "records will be handled again. To wait for longer, give SIGTERM a handler that calls stop().",
                GRACE_S,
            )
        self._is_overdue = True
        os.kill(os.getpid(), signal.SIGTERM)


@contextmanager
def stopping_on_sigterm(stop: Callable[[], None], *, is_guest: bool) -> Iterator[None]:
    """Call `stop` on SIGTERM, and then the application's own signal handler, if it has one.

    Without such a handler, the signal would have ended the process. A guest therefore raises it again after a while.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    current = signal.getsignal(signal.SIGTERM)
    handler = current if isinstance(current, _SigtermHandler) else _SigtermHandler()
    try:
        handler.runs[stop] = is_guest
        signal.signal(signal.SIGTERM, handler)
        yield
    finally:
        handler.runs.pop(stop, None)  # first, because a handler without runs passes the signal on
        if not handler.runs and handler.is_installed():
            signal.signal(signal.SIGTERM, handler.previous)


class _CtrlCHandler:
    def __init__(self, stop: Callable[[], None]) -> None:
        self.previous = signal.default_int_handler
        self.is_interrupted = False
        self._stop = stop

    def __call__(self, number: int, frame: FrameType | None) -> None:
        if self.is_interrupted:
            self.previous(number, frame)
        self.is_interrupted = True
        self._stop()


@contextmanager
def stopping_on_ctrl_c(stop: Callable[[], None]) -> Iterator[None]:
    """Call `stop` on the first Ctrl-C, and raise its `KeyboardInterrupt` after the block. A second one interrupts.

    An interrupt can come in the middle of a commit, so nothing may be committed after it. With concurrent calls, that
    would discard the results of all running calls.
    """
    is_main = threading.current_thread() is threading.main_thread()
    if not is_main or signal.getsignal(signal.SIGINT) is not signal.default_int_handler:
        yield
        return
    handler = _CtrlCHandler(stop)
    try:
        signal.signal(signal.SIGINT, handler)
        yield
    finally:
        signal.signal(signal.SIGINT, handler.previous)
    if handler.is_interrupted:
        raise KeyboardInterrupt


class _Fork(threading.local):
    """Gives a forked child the application's own handlers, because the child has no run to stop.

    Python discards a handled signal that reaches a child before its first instruction, as an early `terminate` does.
    So the forking thread blocks our signals, and the child unblocks them once it has replaced the handlers.
    """

    _blocked: Collection[int] = ()

    def block(self) -> None:
        numbers = set(_own_handlers())
        self._blocked = numbers - signal.pthread_sigmask(signal.SIG_BLOCK, numbers) if numbers else ()

    def unblock(self) -> None:
        if self._blocked:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, self._blocked)

    def restore_handlers(self) -> None:
        for number, handler in _own_handlers().items():
            signal.signal(number, handler.previous)
        self.unblock()


def _own_handlers() -> dict[int, _SigtermHandler | _CtrlCHandler]:
    installed = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGINT)}
    return {number: each for number, each in installed.items() if isinstance(each, _SigtermHandler | _CtrlCHandler)}


_fork: Final = _Fork()
os.register_at_fork(before=_fork.block, after_in_parent=_fork.unblock, after_in_child=_fork.restore_handlers)
