"""Keeps `transactions/transactions.json` up to date: a readable copy of the open and recent transactions."""

import asyncio
import logging
from collections.abc import Callable, Hashable, Sequence
from concurrent.futures import Executor
from typing import Final

from exactlog.broker.timers import Timers
from exactlog.core.model.clock import Clock
from exactlog.core.transaction.requests import TransactionDescription
from exactlog.core.transaction.transactions_export_format import encode_export
from exactlog.storage.fs.atomic_write import replace
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.runtime import Runtime

_logger = logging.getLogger(__name__)

EXPORT_DIRECTORY: Final = "transactions"
EXPORT_NAME: Final = "transactions.json"
EXPORT_INTERVAL_MS: Final = 1_000
_IDLE_FACTOR: Final = 20
"""The pause after an export is at least this many times its duration, so that large exports do not slow the broker."""


class TransactionExport:
    """Polls for changes on the event loop, and writes the file on a worker thread.

    Args:
        root: the data directory.
        read: returns their committed state.
        mark: returns a value that changes whenever something is committed.
    """

    def __init__(
        self,
        filesystem: Filesystem,
        root: str,
        *,
        executor: Executor,
        timers: Timers,
        clock: Clock,
        runtime: Runtime,
        read: Callable[[], Sequence[TransactionDescription]],
        mark: Callable[[], Hashable],
    ) -> None:
        self._filesystem = filesystem
        self._directory = f"{root}/{EXPORT_DIRECTORY}"
        self._executor = executor
        self._timers = timers
        self._clock = clock
        self._runtime = runtime
        self._read = read
        self._mark = mark
        self._written: Hashable = mark()
        self._writing: asyncio.Future[None] | None = None
        self._took_ms = 0
        """The duration of the last export."""

    def start(self) -> None:
        """Start polling for changes."""
        self._timers.set(self, EXPORT_INTERVAL_MS, self._poll)

    async def close(self) -> None:
        """Stop polling, and write a final export if anything has changed."""
        self._timers.cancel(self)
        if self._writing is not None:
            await asyncio.wait([self._writing])
        self._write_if_changed()
        if self._writing is not None:
            await asyncio.wait([self._writing])

    def _poll(self) -> None:
        self._write_if_changed()
        self._timers.set(self, max(EXPORT_INTERVAL_MS, _IDLE_FACTOR * self._took_ms), self._poll)

    def _write_if_changed(self) -> None:
        mark = self._mark()
        if self._writing is not None or mark == self._written:
            return
        self._written = mark
        loop = asyncio.get_running_loop()
        self._writing = loop.run_in_executor(self._executor, self._write, self._read(), self._clock.now_ms())
        self._writing.add_done_callback(self._on_written)

    def _on_written(self, writing: asyncio.Future[None]) -> None:
        self._writing = None
        if not writing.cancelled() and writing.exception() is not None:  # Nothing reads the file, so logging is enough.
            _logger.error("%s could not be written: %s", EXPORT_NAME, writing.exception())

    def _write(self, transactions: Sequence[TransactionDescription], now_ms: int) -> None:
        began = self._runtime.monotonic()
        self._filesystem.make_directories(self._directory)
        content = encode_export(transactions, now_ms=now_ms)
        replace(self._filesystem, self._directory, EXPORT_NAME, content, durable=False)
        self._took_ms = int((self._runtime.monotonic() - began) * 1_000)
