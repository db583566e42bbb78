"""Runs the work of one SQLite connection in a dedicated thread, on behalf of coroutines.

Concurrent writes are combined into a group commit with one sync. Each runs in its own savepoint, so a failing write
does not affect the others. Callers get their results after the commit.
"""

import asyncio
import os
import queue
import sqlite3
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final, NamedTuple, cast

from exactlog.concurrency.cancellation import run_to_end
from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.sqlite_errors import translate_error

WAITING_MAX: Final = 1_000
"""The limit for queued jobs, which bounds memory. Further callers wait before they enqueue."""
WRITES_PER_COMMIT_MAX: Final = 256
"""The limit for jobs in one transaction, which bounds how long the first of them waits."""


class _Job[T](NamedTuple):
    work: Callable[[sqlite3.Connection], T]
    future: Future[T]

    def fail(self, error: BaseException) -> None:
        self.future.set_exception(error)


class SqliteThread:
    """One connection and its thread.

    Args:
        path: the file's name, for error messages.
        open_connection: opens the connection, in the thread. It must pass `check_same_thread=False`, because the thread
            that forks closes the connection.
        is_writer: run jobs in write transactions. Otherwise each statement reads its own snapshot of the file.
    """

    def __init__(self, path: str, open_connection: Callable[[], sqlite3.Connection], *, is_writer: bool) -> None:
        self._path = path
        self._open_connection = open_connection
        self._is_writer = is_writer
        self._queue: queue.SimpleQueue[_Job[Any] | None] = queue.SimpleQueue()
        self._slots = asyncio.Semaphore(WAITING_MAX)
        self._is_closed = False
        self._connection: sqlite3.Connection | None = None  # None until it is opened, and again after a fork
        self._in_use = threading.Lock()  # guards `_connection` against `_before_fork`
        self._opened: Future[None] = Future()
        self._thread: threading.Thread | None = None  # None until it is started, and again in a forked child

    def _start_thread(self) -> None:
        name = f"exactlog-journal-{'writer' if self._is_writer else 'reader'}"
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _leave_to_parent(self) -> None:
        """In a forked child, drop the parent's jobs. The child's first job starts a thread and a connection."""
        self._queue = queue.SimpleQueue()
        self._thread = None
        self._in_use.release()

    async def start(self) -> None:
        """Start the thread and open the connection.

        Raises:
            Retriable: the file cannot be opened at the moment.
            DamageError: the file is not a database.
            ExactlogError: any error of `open_connection`.
        """
        self._opened.set_running_or_notify_cancel()
        self._start_thread()
        try:
            await asyncio.wrap_future(self._opened)
        except asyncio.CancelledError:
            await self.close()
            raise

    async def run[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run `work` in the thread and return its result. If the caller is cancelled, the work may still run.

        Raises:
            Retriable: a temporary failure. The work had no effect.
            DamageError: the file is corrupt.
        """
        async with self._slots:
            if self._is_closed:
                raise Retriable(f"{self._path} is closed", hint="open the store again")
            if self._thread is None:
                self._start_thread()
            job = _Job(work, Future[T]())
            self._queue.put(job)
            return await asyncio.wrap_future(job.future)

    async def look_up[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Read one row by its primary key, on the event loop if the connection is free. Raises as `run`.

        Such a read takes microseconds and in WAL mode waits for no writer, while switching threads takes far longer.
        """
        if not self._is_closed and self._in_use.acquire(blocking=False):
            try:
                if self._connection is not None:
                    return work(self._connection)
            except sqlite3.Error as error:
                raise self._translate(error) from error
            finally:
                self._in_use.release()
        return await self.run(work)

    async def close(self) -> None:
        """Finish the queued jobs and close the connection."""
        self._is_closed = True
        if self._thread is not None and self._thread.is_alive():
            self._queue.put(None)
            await run_to_end(asyncio.to_thread(self._thread.join))

    # --- in the thread ------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        with _registry_lock:
            _running.add(self)
        try:
            if self._opened.done() or self._open():
                self._serve()
        finally:
            with self._in_use:
                self._disconnect()
            with _registry_lock:
                _running.discard(self)

    def _open(self) -> bool:
        """Open the first connection, and return whether that has succeeded."""
        try:
            with self._in_use:
                self._connected()
        except BaseException as error:  # noqa: BLE001  `start` raises it
            self._opened.set_exception(self._translate(error))
            return False
        self._opened.set_result(None)
        return True

    def _serve(self) -> None:
        while (first := self._queue.get()) is not None:
            jobs, is_closing = self._collect(first)
            with self._in_use:
                self._execute(jobs)
            if is_closing:
                break

    def _connected(self) -> sqlite3.Connection:
        if self._connection is None:
            self._connection = self._open_connection()
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _collect(self, first: _Job[Any]) -> tuple[list[_Job[Any]], bool]:
        jobs = [first]
        while self._is_writer and len(jobs) < WRITES_PER_COMMIT_MAX and not self._queue.empty():
            job = self._queue.get()
            if job is None:
                return jobs, True
            jobs.append(job)
        return jobs, False

    def _execute(self, jobs: list[_Job[Any]]) -> None:
        active = [job for job in jobs if job.future.set_running_or_notify_cancel()]
        if not active:
            return
        try:
            connection = self._connected()
            if self._is_writer:
                outcomes = self._in_one_transaction(connection, active)
            else:
                outcomes = [self._outcome(connection, job) for job in active]
        except BaseException as error:  # noqa: BLE001  raised in every caller
            outcomes = [_Failed(self._translate(error))] * len(active)
        for job, outcome in zip(active, outcomes, strict=True):
            _complete(job, outcome)

    def _in_one_transaction(self, connection: sqlite3.Connection, active: list[_Job[Any]]) -> list[object]:
        connection.execute("BEGIN IMMEDIATE")
        try:
            outcomes = []
            for job in active:
                connection.execute("SAVEPOINT job")
                outcome = self._outcome(connection, job)
                if isinstance(outcome, _Failed):
                    if not connection.in_transaction:  # SQLite rolled back everything, for example on a full disk
                        raise outcome.error
                    connection.execute("ROLLBACK TO job")
                connection.execute("RELEASE job")
                outcomes.append(outcome)
            connection.execute("COMMIT")
        except BaseException:
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise
        return outcomes

    def _outcome(self, connection: sqlite3.Connection, job: _Job[Any]) -> object:
        try:
            return job.work(connection)
        except BaseException as error:  # noqa: BLE001  raised in the caller
            return _Failed(self._translate(error))

    def _translate(self, error: BaseException) -> BaseException:
        if not isinstance(error, sqlite3.Error):
            return error
        translated = translate_error(error, self._path)
        if translated is None:
            return error
        translated.__cause__ = error
        return translated


class _Failed(NamedTuple):
    error: BaseException


def _complete(job: _Job[Any], outcome: object) -> None:
    if isinstance(outcome, _Failed):
        job.fail(outcome.error)
    else:
        job.future.set_result(cast("Any", outcome))


# A connection must not be open across a fork. The child would inherit SQLite's record of the parent's file locks but
# not the locks, so even a new connection in the child could write to a WAL file that the parent deletes on close.
# Every connection is therefore closed before a fork, and its thread reopens it for the next job.
_registry_lock = threading.Lock()
_running: set[SqliteThread] = set()


def _before_fork() -> None:
    _registry_lock.acquire()
    for thread in _running:
        thread._in_use.acquire()  # noqa: SLF001
        thread._disconnect()  # noqa: SLF001


def _after_fork_in_parent() -> None:
    for thread in _running:
        thread._in_use.release()  # noqa: SLF001
    _registry_lock.release()


def _after_fork_in_child() -> None:
    for thread in _running:
        thread._leave_to_parent()  # noqa: SLF001
    _running.clear()
    _registry_lock.release()


os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
