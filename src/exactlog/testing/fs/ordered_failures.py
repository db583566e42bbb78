"""Fault injection for the failing file system: I/O errors, crashes and blocked syncs."""

import errno
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from fnmatch import fnmatchcase
from threading import Condition, Lock
from types import TracebackType
from typing import Self

from exactlog.testing.fs.operation_log import READS, STEPS, SYNCS, Operation, OperationLog

_FAILING = (READS | STEPS) - {"exists"}  # `exists` returns False on any error, like `os.path.exists`


class Crashed(BaseException):
    """The simulated machine has crashed. This operation was not executed, and no later one will be.

    It is not an `Exception`, so error handlers do not clean up, just as they would not in a dead process.
    """


class Failure:
    """An injected I/O error. Used as a context manager, it is removed at the end of the block.

    Attributes:
        count: the number of operations that it has failed.
    """

    def __init__(self, names: frozenset[str], path_pattern: str, error: int, *, times: int | None, after: int) -> None:
        self.count = 0
        self._names = names
        self._path_pattern = path_pattern
        self._error = error
        self._times = times
        self._after = after

    def lift(self) -> None:
        """Remove the fault, so that the operations succeed again."""
        self._times = 0

    def raise_if_due(self, operation: Operation) -> None:
        """Raise the injected `OSError` if it applies to this operation."""
        if operation.name not in self._names or not fnmatchcase(operation.path, self._path_pattern):
            return
        if self._after > 0:
            self._after -= 1
        elif self._times is None or self.count < self._times:
            self.count += 1
            raise OSError(self._error, os.strerror(self._error), operation.path)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.lift()


class SyncGate:
    """Blocks syncs on all threads while it is closed."""

    def __init__(self) -> None:
        self._changed = Condition()
        self._is_closed = False
        self._waiting = 0

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Keep the gate closed until the block ends."""
        with self._changed:
            self._is_closed = True
        try:
            yield
        finally:
            with self._changed:
                self._is_closed = False
                self._changed.notify_all()

    def pass_through(self) -> None:
        """Wait until the gate is open."""
        with self._changed:
            self._waiting += 1
            self._changed.notify_all()
            self._changed.wait_for(lambda: not self._is_closed)
            self._waiting -= 1

    def wait_for_arrival(self, timeout_s: float) -> bool:
        """Wait until a sync is blocked at the gate. Return False on timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: self._waiting > 0, timeout_s)


def _nothing() -> None:
    """Do nothing, because most failed operations have no effect."""


class FaultInjector(OperationLog):
    """The base class of `FailingFilesystem` that records operations and applies injected faults to them."""

    def __init__(self) -> None:
        super().__init__()
        self._failures: list[Failure] = []
        self._gate = SyncGate()
        self._steps_left: int | None = None
        self._is_crashed = False
        self._lock = Lock()

    def fail(
        self,
        *operation_names: str,
        path_pattern: str = "*",
        error: int = errno.EIO,
        times: int | None = 1,
        after: int = 0,
    ) -> Failure:
        """Make operations raise `OSError` without taking effect.

        A failed sync drops its dirty pages, as Linux does: a later sync succeeds although the data is not on disk (see
        EIO in fsync(2)). The same applies to directory entries.

        Args:
            operation_names: values of `Operation.name`.
            path_pattern: a glob for the operation's path, in which `*` also matches `/`.
            error: the `errno` to fail with.
            times: how many operations fail. None means all, until `lift` is called.
            after: how many matching operations succeed first.

        Raises:
            ValueError: a name is not an operation that can fail.
        """
        if not operation_names or not _FAILING.issuperset(operation_names):
            raise ValueError(
                f"cannot inject a failure into {operation_names}; what can fail is {', '.join(sorted(_FAILING))}"
            )
        failure = Failure(frozenset(operation_names), path_pattern, error, times=times, after=after)
        with self._lock:
            self._failures.append(failure)
        return failure

    def crash_at(self, step: int) -> None:
        """Crash the machine after `step` more operations that change content or durability.

        The next such operation, and every operation after it on any thread, raises `Crashed`. After a run without a
        crash, `steps` gives the number of possible crash positions.
        """
        with self._lock:
            self._steps_left = step

    @contextmanager
    def syncs_held(self) -> Iterator[None]:
        """Block all file and directory syncs until the block ends."""
        with self._gate.closed():
            yield

    def wait_for_sync(self, *, timeout_s: float = 20) -> None:
        """Wait until a sync is blocked, or raise `TimeoutError`."""
        if not self._gate.wait_for_arrival(timeout_s):
            raise TimeoutError(f"no sync began within {timeout_s} s")

    @contextmanager
    def carried_out(
        self, name: str, path: str, size: int = 0, *, when_refused: Callable[[], None] = _nothing
    ) -> Iterator[None]:
        """Wrap one operation: apply the injected faults, then run it under the lock.

        Args:
            when_refused: the side effect of the operation if a fault makes it fail.
        """
        operation = Operation(name, path, size)
        self._count_step(operation)
        try:
            self._apply_faults(operation)
        except OSError:
            with self._lock:
                when_refused()
            raise
        with self._lock:
            self._check_running(operation)  # the machine may have crashed while this operation waited
            yield

    def _apply_faults(self, operation: Operation) -> None:
        self.note(operation)
        if operation.name in SYNCS:
            self._gate.pass_through()
        with self._lock:
            for failure in self._failures:
                failure.raise_if_due(operation)

    def _count_step(self, operation: Operation) -> None:
        with self._lock:
            if self._steps_left is not None and operation.name in STEPS:
                self._is_crashed = self._is_crashed or self._steps_left == 0
                self._steps_left -= 1
            self._check_running(operation)

    def _check_running(self, operation: Operation) -> None:
        if self._is_crashed:
            raise Crashed(operation)
