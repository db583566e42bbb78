"""Maintains `commit.times`, which has the times of group commits for the engines that write no commit journal.

A row is appended just before its records, without a sync. It therefore survives whatever unsynced records survive, and
in a cluster it is part of their replicated entry. A failure to write it does not fail the group commit, because the
version gets its times from memory.
"""

import logging
from collections.abc import Callable, Sequence
from functools import cache
from typing import Final

from exactlog.core.deltalog.commit_times_format import (
    COMMIT_TIMES_NAME,
    FILE_HEADER,
    StoredTimes,
    TimeRow,
    decode_times,
    encode_times_record,
)
from exactlog.core.model.errors import DecodeError
from exactlog.storage.engines.port import DurabilityEngine, PartitionWrite, WriteOutcome
from exactlog.storage.fs.atomic_write import SyncFailedError, replace
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)

ROWS_BETWEEN_REWRITES: Final = 10_000
"""A row takes about 100 bytes, and a reader decodes the whole file."""


def read_commit_times(filesystem: Filesystem, root: str) -> StoredTimes:
    """Read the file of a data directory. No record depends on it, so an unreadable one only causes a warning."""
    path = f"{root}/{COMMIT_TIMES_NAME}"
    try:
        if filesystem.exists(path):
            return decode_times(filesystem.read_file(path))
    except (OSError, DecodeError) as error:
        raise_if_interrupt(error)
        _logger.warning("cannot read %s, so records without a version get the time of their version: %s", path, error)
    return StoredTimes()


class CommitTimesFile:
    """The writer of the file. One thread uses it at a time.

    Attributes:
        published_end: returns the offset below which a partition, given by directory name and topic id, needs no rows.
    """

    def __init__(self, filesystem: Filesystem, root: str, stored: StoredTimes) -> None:
        self.published_end: Callable[[str, str], int] = lambda _directory, _topic_id: 0
        self._filesystem = filesystem
        self._root = root
        self._path = f"{root}/{COMMIT_TIMES_NAME}"
        self._rows = stored.rows
        self._rows_max = ROWS_BETWEEN_REWRITES
        self._size_bytes = stored.size_bytes
        self._file: File | None = None
        self._failures = RateLimitedLog(_logger, logging.WARNING)

    def append(self, time_ms: int, rows: list[TimeRow]) -> None:
        """Record one group commit."""
        if len(self._rows) >= self._rows_max:
            self.rewrite(time_ms, durable=False)
        self._rows += rows
        record = encode_times_record(time_ms, rows)
        if not self._size_bytes:
            record = FILE_HEADER + record
        try:
            if self._file is None:
                self._file = self._filesystem.open(self._path, create=True)
            self._file.write_at((record,), self._size_bytes)
        except OSError as error:
            self._failures.log("write", f"cannot write {self._path}: {error}")
        else:
            self._size_bytes += len(record)

    def rewrite(self, time_ms: int, *, durable: bool) -> None:
        """Replace the file with the broker's latest time and the rows that have no version yet.

        Raises:
            SyncFailedError: with `durable`, a sync failed.
        """
        published_end = cache(self.published_end)
        self._rows = [row for row in self._rows if row[2][1] > published_end(row[0], row[1])]
        self._rows_max = 2 * len(self._rows) + ROWS_BETWEEN_REWRITES
        content = FILE_HEADER + encode_times_record(time_ms, self._rows)
        self._file = None
        try:
            replace(self._filesystem, self._root, COMMIT_TIMES_NAME, content, durable=durable)
        except OSError as error:
            if durable and isinstance(error, SyncFailedError):
                raise
            self._failures.log("write", f"cannot write {self._path}: {error}")
        else:
            self._size_bytes = len(content)


class TimeRecordingEngine:
    """A `DurabilityEngine` that records the time of each group commit, and then passes it to another engine."""

    def __init__(self, engine: DurabilityEngine, file: CommitTimesFile) -> None:
        self.is_atomic_across_partitions = engine.is_atomic_across_partitions
        self.take_sync_seconds = engine.take_sync_seconds
        self._engine = engine
        self._file = file

    def commit(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        rows: list[TimeRow] = []
        time_ms = 0
        for write in writes:
            timed = write.timed
            if timed is not None:
                rows.append((write.directory.rpartition("/")[2], write.topic_id, timed))
                time_ms = timed[2]
        if rows:
            self._file.append(time_ms, rows)
        return self._engine.commit(writes)
