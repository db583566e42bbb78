"""Feeds a handler that has one call at a time. A record that waits for a retry holds its whole partition."""

from collections.abc import Sequence
from time import monotonic
from typing import Protocol

from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled, RunOutput
from exactlog.eos.processing.group.clients import POLL_S
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PendingRecord
from exactlog.eos.processing.records import Record, partition_of, records_of


class Inbox(Protocol):
    """Polls for a serial handler, and decides the order between the partitions."""

    def poll(self, records_max: int) -> None:
        """Poll at least once, and until a batch is ready or the consumer has no further record."""

    def ready(self, count: int) -> list[PendingRecord]:
        """Return the next records or runs in order. They begin with the first unhandled record of their partition."""

    def note_failure(self, seconds: float) -> None:
        """Call this when a record is held for a retry, with the duration of the calls that ended in its failure."""

    def hold_for_database(self, first: PendingRecord, reason: str) -> None:
        """Hold the ready records, because the database is unavailable."""


class FetchOrder:
    """The `Inbox` that keeps the records in the order of their fetches."""

    def __init__(self, assignment: Assignment, *, takes_lists: bool) -> None:
        self._assignment = assignment
        self._find_ready = assignment.ready_by_partition if takes_lists else assignment.ready

    def poll(self, records_max: int) -> None:
        assignment = self._assignment
        for partition in assignment:
            if not partition.is_held and not partition.retries:
                assignment.resume(partition)
        release_due(assignment)
        ready = records_in(assignment.ready(), records_max)
        room_bytes = BATCH_BYTES_MAX - sum(map(len, ready))
        room = records_max - len(ready) if room_bytes > 0 else 0
        for _ in assignment.poll(0 if ready else POLL_S, max(room, 1), run_bytes_max=max(room_bytes, 1)):
            pass

    def ready(self, count: int) -> list[PendingRecord]:
        return self._find_ready()[:count]

    def note_failure(self, seconds: float) -> None:
        """Do nothing, because a released record queues behind the ready ones."""

    def hold_for_database(self, first: PendingRecord, reason: str) -> None:  # noqa: ARG002  each partition has a retry
        for partition in self._assignment:
            if partition.unhandled and not partition.is_held:
                hold_for_retry(self._assignment, partition.first(), reason)


def release_due(assignment: Assignment) -> None:
    for partition in assignment:
        if partition.is_held and any(monotonic() >= retry.due for retry in partition.retries.values()):
            assignment.release(partition)


def records_in(entries: Sequence[PendingRecord], count: int) -> list[Record]:
    """Return the first records of some entries: up to `count`, or as many as there are entries."""
    count = max(count, len(entries))
    records: list[Record] = []
    for each in entries:
        records.append(each.record)
        if each.rest:
            records += each.rest[:count]
            if len(records) >= count:
                break
    return records[:count]


def finish_first(assignment: Assignment, handled: list[Handled]) -> int:
    """Give the first records of their partitions the output of their calls, and return their number."""
    partitions = assignment.partitions
    total = 0
    for record, outputs in handled:
        records = records_of(record)
        total += len(records)
        if type(outputs) is not RunOutput:
            assignment.finish(partitions[partition_of(record)].first(len(records)), outputs)
            continue
        start = 0
        while start < len(records):  # each entry that the records came from gets its part
            partition = partitions[records[start].topic(), records[start].partition()]
            pending, count = partition.unhandled[0], 1
            if pending.rest:
                partition.first(count := min(1 + len(pending.rest), len(records) - start))
            assignment.finish(pending, outputs.part(start, start := start + count))
    return total


def hold_for_retry(assignment: Assignment, pending: PendingRecord, reason: str) -> None:
    assignment.schedule_retry(pending, reason)
    pending.partition.is_held = True
