"""Reads a partition's current records, and waits for new ones."""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from msgspec import Struct

from exactlog.broker.state.fetch_budget import Hold
from exactlog.core.model.errors import NotFoundError
from exactlog.http.limits import RECORD_BYTES_PER_READ_MAX, STREAMS_MAX, size_of
from exactlog.http.models import Isolation
from exactlog.http.operations.log_scan import (
    ALL_STATES,
    COMMITTED_ONLY,
    DATA_STATES,
    RECORD_OBJECT_BYTES,
    Found,
    scan,
)
from exactlog.http.problems import ProblemError, unavailable
from exactlog.storage.fs.cached_reads import when_cached
from exactlog.storage.partition.partition_log import DELETED, PartitionLog
from exactlog.storage.partition.waiters import await_callback

STATES: Final = {"read_committed": COMMITTED_ONLY, "read_uncommitted": DATA_STATES}


class Page(Struct, frozen=True):
    """The result of a read. `end_offset` is the exclusive end of the offsets that the reader could see."""

    found: list[Found]
    next_offset: int
    version: int
    end_offset: int
    resume_offset: int | None = None


class Waits:
    """Limits the event streams and long polls, and wakes them.

    Attributes:
        count: the open streams and long polls.
        is_stopping: whether the server is shutting down, so that all of them must end.
    """

    def __init__(self) -> None:
        self.count = 0
        self.is_stopping = False
        self._events: set[asyncio.Event] = set()
        self._turn = asyncio.Lock()

    @contextmanager
    def slot(self) -> Iterator[None]:
        """Count one stream or long poll, or raise a 503 problem at the limit."""
        if self.count >= STREAMS_MAX:
            raise unavailable(f"the limit of {STREAMS_MAX} open streams and long polls is reached")
        self.count += 1
        try:
            yield
        finally:
            self.count -= 1

    async def changed(self, log: PartitionLog, timeout_s: float) -> None:
        """Wait until the partition's end or last stable offset moves, the timeout passes, or the server stops."""
        if self.is_stopping:
            return
        event = asyncio.Event()
        timer = asyncio.get_running_loop().call_later(timeout_s, event.set)
        self._events.add(event)
        log.committed.watch(event.set)
        try:
            await event.wait()
        finally:
            log.committed.unwatch(event.set)
            self._events.discard(event)
            timer.cancel()

    async def take_turn(self) -> None:
        """Let one lagging stream continue at a time, so that the event loop's iterations stay short.

        Other clients need many iterations: uvloop accepts one connection in each.
        """
        async with self._turn:
            await sleep(0)

    def stop(self) -> None:
        """End all waits, now and in future."""
        self.is_stopping = True
        for event in self._events:
            event.set()


def readable_end(log: PartitionLog, isolation: Isolation) -> int:
    """Return the exclusive end of the offsets that a reader at this isolation level can see."""
    return log.last_stable_offset if isolation == "read_committed" else log.high_watermark


def resolve_start(log: PartitionLog, start: str, isolation: Isolation) -> int:
    """Convert `start`, `end` or digits to an offset. Raise a 404 problem for an offset past the end of the log."""
    if start == "start":
        return log.log_start_offset
    if start == "end":
        return readable_end(log, isolation)
    if int(start) > log.high_watermark:
        detail = f"offset {start} is past the end of {log.topic_partition}, which is offset {log.high_watermark}"
        raise ProblemError(404, "offset-out-of-range", detail, hint="Use from=end to wait for new records.")
    if isolation == "read_committed" and log.table.deleted_records_end <= int(start):
        return max(int(start), log.log_start_offset)  # Deleted markers and aborted records are not a loss.
    return int(start)


def check_online(log: PartitionLog) -> None:
    """Raise if the partition was deleted or went offline while a reader was waiting."""
    if log.failure == DELETED:
        raise NotFoundError(f"topic {log.topic_partition.topic} was deleted")
    if log.failure is not None:
        raise unavailable(f"partition {log.topic_partition} is offline: {log.failure}")


async def publish(log: PartitionLog) -> None:
    """Give the committed records their delta version now instead of when the publisher gets to it.

    Otherwise a reader would get a version that is older than its records, and a conditional append with that version
    would conflict. If publishing fails, the older version is still valid, so the read continues.
    """
    if log.table.next_offset < log.high_watermark:
        await await_callback(log.when_published)


def read_record(log: PartitionLog, offset: int) -> Found:
    """Return the record or marker at an offset, whatever its state. Raise a 404 or 410 problem if there is none."""
    end = log.high_watermark
    found = scan(log, offset, end, states=ALL_STATES, limit=1)[0] if offset < end else []
    if not found or found[0].record.offset != offset:
        reason = "compaction has removed it" if offset < end else f"the partition ends at offset {end}"
        raise NotFoundError(f"{log.topic_partition} has no record at offset {offset}: {reason}")
    return found[0]


async def read_page(
    log: PartitionLog,
    start: int,
    *,
    isolation: Isolation,
    limit: int,
    hold: Hold,
    bytes_max: int = RECORD_BYTES_PER_READ_MAX,
) -> Page:
    """Read up to `limit` records from `start`. A full budget ends the page early, but never before a record.

    The version is taken first, so it never includes an offset above the end that the records were read to.
    """
    check_online(log)
    version, end = log.table.version, readable_end(log, isolation)
    found: list[Found] = []
    position, size = start, 0

    def read_chunk() -> tuple[list[Found], int]:
        check_online(log)
        room = hold.clip(RECORD_BYTES_PER_READ_MAX)
        return scan(log, position, end, states=STATES[isolation], limit=limit - len(found), bytes_max=room)

    while position < end and len(found) < limit and (not found or hold.clip(bytes_max - size)):
        if position != start:
            await sleep(0)
        chunk, position = await when_cached(read_chunk)
        found += chunk
        chunk_bytes = sum(size_of(each.record) for each in chunk)
        size += chunk_bytes
        hold.add(chunk_bytes + RECORD_OBJECT_BYTES * len(chunk))
    return Page(found, position, version, end)
