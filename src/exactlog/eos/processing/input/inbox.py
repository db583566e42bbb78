"""Feeds a handler that has one call at a time. A record that waits for a retry holds its whole partition."""

from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter
from time import monotonic
from typing import Protocol

from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled
from exactlog.eos.processing.group.clients import POLL_S
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PendingRecord
from exactlog.eos.processing.records import Record, RecordList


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


def finish_first(assignment: Assignment, handled: list[Handled], *, takes_lists: bool = False) -> int:
    """Give the first records of their partitions the output of their calls, and return their number.

    The calls for a run keep one entry. A record that was skipped gets its own, because the metrics leave it out.
    """
    partitions = assignment.partitions
    start = total = 0
    for kind, group in groupby(map(type, map(itemgetter(1), handled))):
        stop = start + len(list(group))
        keeps_runs = kind is list and not takes_lists
        while start < stop:
            record, outputs = handled[start]
            partition = partitions[record.topic(), record.partition()]
            pending = partition.unhandled[0]
            if pending.rest and keeps_runs and stop - start > 1:
                count = min(1 + len(pending.rest), stop - start)
                calls = partition.first(count).calls = handled[start : start + count]
                outputs = [output for _, sent in calls for output in sent]
                start += count
            else:
                count = len(record.records) if type(record) is RecordList else 1
                if pending.rest or count > 1:
                    partition.first(count)
                start += 1
            total += count
            assignment.finish(pending, outputs)
    return total


def hold_for_retry(assignment: Assignment, pending: PendingRecord, reason: str) -> None:
    assignment.schedule_retry(pending, reason)
    pending.partition.is_held = True
