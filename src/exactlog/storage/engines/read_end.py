"""Decides where a read of a partition directory ends, now or as of a time.

A version has the time of its publication, which is up to 10 s after its writes or, after a crash, the next startup. The
version of a time therefore lacks the last writes before that time. Neither the commit journal nor a commit's operations
store a time, so those writes are found by the timestamps of the batches that follow the version:

- The broker stamps transaction markers, LogAppendTime batches and its internal topics. Such a time is exact.
- A producer can put any time on a batch. It is used only if the next publication is at most 10 s away, which bounds the
  error. If the publication is later, the batch had not been written yet, unless a crash delayed the publication. A read
  fails if that is possible and the producer's timestamp suggests it. A version without `publication` was published
  together with its records, so its own time applies.
"""

from typing import Final, NamedTuple

from msgspec import UNSET

from exactlog.core.deltalog.commit_format import DEFERRED, RECOVERED
from exactlog.core.deltalog.timestamps import format_timestamp, parse_timestamp
from exactlog.core.model.errors import AmbiguousTimeError, VersionExpiredError
from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.deltalog.table_versions import VersionBounds
from exactlog.storage.engines.unpublished_tail import last_stable_offset, open_among

PUBLICATION_LAG_MS_MAX: Final = 10_000
"""The maximum delay of a version on a running broker. See `publication_queue.WAIT_S_MAX`."""
_BROKER_TOPICS: Final = frozenset({"__consumer_offsets", "__transaction_state"})


class ReadEnd(NamedTuple):
    """The version to read, which may be the provisional one, and the exclusive end offset within it."""

    version: int
    offset: int

    def limit(self, to_offset: int | None) -> int:
        """Return the lower of this end and the caller's."""
        return self.offset if to_offset is None else min(self.offset, to_offset)


def needs_tail(table: TableReader, timestamp_ms: int | None) -> bool:
    """Return whether a read can reach the unpublished tail. An earlier time does not need the commit journal."""
    return timestamp_ms is None or timestamp_ms >= parse_timestamp(table.snapshot().timestamp)


def find_read_end(
    table: TableReader,
    extended: TableReader,
    isolation: IsolationLevel,
    timestamp_ms: int | None = None,
    *,
    tail_written_ms: int = 0,
) -> ReadEnd:
    """Return where a read of `extended` ends.

    Args:
        table: the published table.
        extended: the result of `with_tail`, or `table` itself.
        timestamp_ms: the time to read at. None reads everything.
        tail_written_ms: a time by which the whole tail had been written. It is used as the publication time.

    Raises:
        VersionExpiredError: the time is before the oldest readable version.
        AmbiguousTimeError: the broker may have crashed before that time, with records that had no version yet.
    """
    is_committed_only = isolation is IsolationLevel.READ_COMMITTED
    base = table.bounds(as_of_timestamp=timestamp_ms)
    has_whole_tail = timestamp_ms is None or tail_written_ms <= timestamp_ms
    if extended is not table and has_whole_tail and base.version == table.snapshot().version:
        newest = extended.snapshot()
        offset = last_stable_offset(extended, table.snapshot()) if is_committed_only else newest.next_offset
        return ReadEnd(newest.version, offset)
    end = ReadEnd(base.version, base.end_offset)
    if timestamp_ms is not None:
        end = _written_by(table, extended, base, timestamp_ms, tail_written_ms, is_committed_only=is_committed_only)
    if not is_committed_only:
        return end
    if end.version == base.version:
        return ReadEnd(base.version, base.last_stable_offset)
    still_open = open_among(extended.headers(base.last_stable_offset, end.offset, as_of_version=end.version))
    return ReadEnd(end.version, min(still_open.values(), default=end.offset))


def _written_by(
    table: TableReader,
    extended: TableReader,
    base: VersionBounds,
    timestamp_ms: int,
    tail_written_ms: int,
    *,
    is_committed_only: bool,
) -> ReadEnd:
    """Return the end of the last batch that had been written at a time. `base` is the version of that time."""
    base_ms = parse_timestamp(base.timestamp)
    end, doubt = ReadEnd(base.version, base.end_offset), None
    publications: set[int] = set()
    start = base.end_offset
    for version in range(base.version + 1, extended.snapshot().version + 1):
        bounds = extended.bounds(version)
        is_tail = version > table.snapshot().version
        published_ms = tail_written_ms if is_tail else parse_timestamp(bounds.timestamp)
        publications.add(published_ms)
        # A write that was in flight during the first publication is in the second. A table change ends the search,
        # because later versions may lack records that `base` has.
        is_change = bounds.end_offset == start or bounds.log_start_offset != base.log_start_offset
        if len(publications) > 2 or is_change:
            break
        publication = DEFERRED if is_tail else table.commit(version).publication
        uses_producer_time = publication is not UNSET and len(publications) == 1 and timestamp_ms > base_ms
        is_near = published_ms - timestamp_ms <= PUBLICATION_LAG_MS_MAX
        try:
            headers = list(extended.headers(start, None, as_of_version=version))
        except VersionExpiredError:  # Compaction has replaced the batches. That matters if they can precede the time.
            if uses_producer_time and (is_near or publication == RECOVERED):
                raise
            break
        for header in headers:
            batch_ms = header.base_timestamp if header.lacks_max_timestamp else header.max_timestamp
            if batch_ms > timestamp_ms:
                continue
            is_plausible = batch_ms >= base_ms - PUBLICATION_LAG_MS_MAX  # unlike the timestamp of a backfilled record
            may_follow_crash = publication == RECOVERED or (is_tail and is_plausible)
            if is_plausible and (_has_broker_time(table, header) or (uses_producer_time and is_near)):
                end, doubt = ReadEnd(version, header.next_offset), None
            elif uses_producer_time and may_follow_crash and not (is_committed_only and header.is_transactional):
                doubt = published_ms
        start = bounds.end_offset
    if doubt is not None:
        later = format_timestamp(TimestampMs(doubt))
        raise AmbiguousTimeError(
            f"cannot read {table.name} as of {format_timestamp(TimestampMs(timestamp_ms))}: records from offset "
            f"{end.offset} have earlier timestamps but had no version then, as after a crash, and the time of their "
            "write is not stored",
            hint=f"Request {later} or later to include them, or {base.timestamp} to exclude them.",
        )
    return end


def _has_broker_time(table: TableReader, header: BatchHeader) -> bool:
    return header.is_control or header.is_log_append_time or table.metadata.topic in _BROKER_TOPICS
