"""Finds what a partition held at a time.

Each version stores the times of its group commits, and none of them is after its own time. So the version of that
time is visible whole, and the search continues in the versions after it.

A transaction is visible from the time of its outcome. All of its records were written by then, and all of its markers
carry that time, so each partition reaches the same result on its own.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from msgspec.structs import replace

from exactlog.core.deltalog.commit_format import DeltaCommit
from exactlog.core.deltalog.timestamps import format_timestamp, parse_timestamp
from exactlog.core.log.cutoff import Cutoff, OpenTransaction
from exactlog.core.model.errors import OffsetOutOfRangeError, VersionExpiredError
from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, TRANSACTION_STATE
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.control_record_format import decode_marker
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.deltalog.table_versions import VersionBounds

_UNTIMED_PUBLICATIONS_MAX: Final = 2
"""A write that was in flight during the first publication after a time is in the second one."""


def find_cutoff(
    table: TableReader, base: VersionBounds, time_ms: int, isolation: IsolationLevel
) -> tuple[int, Cutoff, set[int]]:
    """Return the version to read, the cutoff in it, and the producers whose open transaction has no marker yet.

    Args:
        base: the published version that was the newest at that time.

    Raises:
        VersionExpiredError: compaction has replaced the records of that time.
        AmbiguousTimeError: a wrong clock has dated the writes around that time.
    """
    table.check_time(time_ms)  # The search for `base` has not seen the unpublished tail.
    version, end_offset = _written_by(table, base, time_ms)
    if isolation is not IsolationLevel.READ_COMMITTED:
        return version, Cutoff(base.log_start_offset, end_offset), set()
    found = open_among(table.headers(base.last_stable_offset, end_offset, as_of_version=version))
    unmarked = set(found)
    later = table.headers(end_offset, None, as_of_version=table.snapshot().version)
    while unmarked and (header := next(later, None)):
        if header.is_control and header.producer_id in unmarked:
            unmarked.remove(header.producer_id)
            if header.max_timestamp <= time_ms and is_commit_marker(table, header):
                found[header.producer_id] = replace(found[header.producer_id], is_committed=True)
    return version, Cutoff(base.log_start_offset, end_offset, tuple(found.values())), unmarked


@contextmanager
def explaining_time(table: TableReader, time_ms: int | None) -> Iterator[None]:
    """Reword the errors of a read as of a time, so that they name times instead of versions."""
    try:
        yield
    except (VersionExpiredError, OffsetOutOfRangeError) as error:
        if time_ms is not None:
            _reword(error, table, TimestampMs(time_ms))
        raise


def _reword(error: VersionExpiredError | OffsetOutOfRangeError, table: TableReader, time_ms: TimestampMs) -> None:
    if isinstance(error, OffsetOutOfRangeError):
        version = error.oldest_version or 0
        problem = f"records of that time have been deleted; the first remaining offset is {error.oldest}"
    else:
        version = error.oldest
        problem = "that time has expired"
    if version > table.snapshot().version:  # The records were removed during the read, at a time that is unknown here.
        error.hint = "Request a later time."
        return
    if table.was_created_after(time_ms):
        problem = f"the partition was not created until {table.bounds(0).timestamp}"
    readable = table.bounds(max(version, table.oldest_untrimmed_version()))
    partition = f"topic {table.metadata.topic}, partition {table.metadata.partition}"
    error.args = (f"cannot read {partition} as of {format_timestamp(time_ms)}: {problem}",)
    error.hint = f"Request {readable.timestamp} or a later time."


def open_among(headers: Iterable[BatchHeader]) -> dict[int, OpenTransaction]:
    """Return the transactions that have no marker among these batches, by producer id."""
    found: dict[int, OpenTransaction] = {}
    for header in headers:
        if header.is_control:
            found.pop(header.producer_id, None)
        elif header.is_transactional and header.producer_id not in found:
            found[header.producer_id] = OpenTransaction(header.producer_id, header.producer_epoch, header.base_offset)
    return found


def _written_by(table: TableReader, base: VersionBounds, time_ms: int) -> tuple[int, int]:
    """Return the version and the end offset of the last group commit at or before a time."""
    found: tuple[int, int] = base.version, base.end_offset
    untimed_publications: set[str] = set()
    for version in range(base.version + 1, table.snapshot().version + 1):
        commit = table.commit(version)
        if commit.is_rewriting:  # The next group commit publishes a compaction, so no later record precedes it.
            break
        if not commit.appends:
            continue
        timed_end: int = commit.appends[0].offset_start
        for _, timed_end, written_ms in commit.timed_ranges:
            if written_ms > time_ms:
                return found
            found = version, timed_end
        if timed_end < commit.end_offset:
            untimed_publications.add(commit.timestamp)
            if len(untimed_publications) > _UNTIMED_PUBLICATIONS_MAX:
                break
            if end_offset := _untimed_end(table, commit, timed_end, time_ms):
                found = version, end_offset
    return found


def _untimed_end(table: TableReader, commit: DeltaCommit, start_offset: int, time_ms: int) -> int | None:
    """Search records without a stored time: by the broker's timestamps on them, or else by their version's time."""
    if parse_timestamp(commit.timestamp) <= time_ms:
        return commit.end_offset
    is_brokers_topic = table.metadata.topic in (CONSUMER_OFFSETS, TRANSACTION_STATE)
    # Deleted batches no longer show their times. They count as written, so that a read fails instead of returning less.
    deleted_end = min(table.snapshot().log_start_offset, commit.end_offset)
    end_offset = deleted_end if deleted_end > start_offset else None
    for header in table.headers(start_offset, None, as_of_version=commit.version):
        has_broker_time = is_brokers_topic or header.is_control or header.is_log_append_time
        if has_broker_time and header.max_timestamp <= time_ms:
            end_offset = header.next_offset
    return end_offset


def is_commit_marker(table: TableReader, header: BatchHeader) -> bool:
    everything = IsolationLevel.READ_UNCOMMITTED
    records = table.read(header.base_offset, header.next_offset, isolation=everything, include_control=True)
    return any(marker is not None and marker.is_commit for marker in map(decode_marker, records))
