"""Scans a partition's committed log, and determines the outcome of each record's transaction."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final, Literal

from msgspec import Struct

from exactlog.client.wire.fetched_batches import classify_batches
from exactlog.core.codec.compression import decompress
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.model.errors import DamageError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import Record, records_of
from exactlog.http.limits import RECORD_BYTES_PER_READ_MAX, size_of
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.segments.lookup import segment_of

State = Literal["committed", "open", "aborted", "commit marker", "abort marker"]

ALL_STATES: Final[frozenset[State]] = frozenset({"committed", "open", "aborted", "commit marker", "abort marker"})
DATA_STATES: Final[frozenset[State]] = frozenset({"committed", "open", "aborted"})
COMMITTED_ONLY: Final[frozenset[State]] = frozenset({"committed"})

RECORD_OBJECT_BYTES: Final = 200
_CHUNK_BYTES: Final = 128 * 1024  # bounds the time for which one scan occupies the event loop


class Found(Struct, frozen=True):
    """A record with its batch header and state. A record outside transactions is committed."""

    record: Record
    batch: BatchHeader
    state: State
    delta_version: int | None = None


class Batch(Struct, frozen=True, gc=False):
    """A batch with a valid checksum. `stored` holds its encoded records, which may be compressed."""

    header: BatchHeader
    state: State
    stored: memoryview


def memory_of(found: Iterable[Found]) -> int:
    """Estimate the memory of decoded records."""
    return sum(size_of(each.record) + RECORD_OBJECT_BYTES for each in found)


def scan(
    log: PartitionLog,
    start: int,
    end: int,
    *,
    states: frozenset[State],
    limit: int,
    bytes_max: int = RECORD_BYTES_PER_READ_MAX,
) -> tuple[list[Found], int]:
    """Read one chunk from `start`, and return its records in the given states and the offset at which to continue.

    `end` is exclusive and must be a batch boundary above `start`, such as the last stable offset.

    Raises:
        OffsetOutOfRangeError: `start` has been deleted.
        DamageError, DecodeError, OSError: the log is corrupt or unreadable.
    """
    if start < log.log_start_offset:
        raise OffsetOutOfRangeError(str(log.topic_partition), oldest=log.log_start_offset)
    batches, chunk_end = batches_from(log, start, end, bytes_max=_CHUNK_BYTES)
    found: list[Found] = []
    size = 0
    for batch in batches:
        if batch.state not in states or not batch.header.record_count:
            continue
        for record in records_of(batch.header, decompress(batch.header.compression, batch.stored)):
            if record.offset < start:
                continue
            if len(found) >= limit or (found and size >= bytes_max):
                return found, record.offset
            found.append(Found(record, batch.header, batch.state))
            size += size_of(record)
    return found, chunk_end


def batches_from(log: PartitionLog, start: int, end: int, *, bytes_max: int) -> tuple[list[Batch], int]:
    """Return the next batches from `start` on, and the offset after them. Arguments and errors are those of `scan`."""
    content = log.committed.read(start, end_offset=end, bytes_max=bytes_max, at_least_one_batch=True)
    if not len(content):  # compaction has removed the rest
        return [], end
    chunk_end = log.committed.end_of_batches(start, content)
    return _batches(log, content, start, chunk_end), min(chunk_end, end)


def batches_before(log: PartitionLog, end: int, *, bytes_max: int) -> tuple[list[Batch], int]:
    """Return the last batches that start below `end`, in offset order, and the offset at which they begin."""
    segment = log.segments[segment_of(log.segments, end - 1)] if log.segments else None
    if segment is None or segment.base_offset >= end:  # compaction has removed the rest
        return [], log.log_start_offset
    content, start = segment.read_before(end, bytes_max=bytes_max)
    return _batches(log, content, start, end), start


def header_at(log: PartitionLog, offset: int) -> BatchHeader | None:
    """Return the header of the batch that holds an offset, or None if no batch does."""
    segment = log.segments[segment_of(log.segments, offset)] if log.segments else None
    if segment is None or not segment.base_offset <= offset < segment.next_offset:
        return None
    header = segment.locate(offset)[1]
    return header if header.base_offset <= offset else None


def _batches(log: PartitionLog, content: Buffer, start: int, end: int) -> list[Batch]:
    """Verify the batches that were read for an offset range, and determine their states."""
    outcomes, view = _Outcomes(log, start, end), memoryview(content)
    batches, position = [], 0
    for each in classify_batches(
        content,
        (),
        topic_partition=log.topic_partition,
        from_offset=Offset(start),
        isolation=IsolationLevel.READ_UNCOMMITTED,
    ):
        header = each.header
        state = _marker_state(each.records()) if header.is_control else outcomes.state(header)
        batches.append(Batch(header, state, view[position + BATCH_OVERHEAD : position + header.size_bytes]))
        position += header.size_bytes
    if position != len(content):
        raise DamageError(f"{log.topic_partition}: the batch before offset {end} has a wrong length")
    return batches


def count_committed(
    log: PartitionLog, start: int, *, end: int | None = None, batches_max: int
) -> tuple[int, bool, int]:
    """Count the committed records from `start` to `end`, using only batch headers.

    The default end is the high watermark, so the records that wait behind an open transaction count.

    Returns:
        The count, whether it is exact, and the number of batches scanned. After `batches_max` batches, every remaining
        offset counts as a record.
    """
    position = max(start, log.log_start_offset)
    end = log.high_watermark if end is None else end
    if position >= end:
        return 0, True, 0
    if not batches_max:
        return end - position, False, 0
    headers: list[BatchHeader] = []
    for header in _headers_from(log, position):
        if header.base_offset >= end or len(headers) == batches_max:
            rest = max(0, end - max(position, header.base_offset))
            break
        headers.append(header)
    else:
        rest = 0
    outcomes = _Outcomes(log, position, end - rest)
    count = sum(
        min(header.record_count, header.next_offset - position)
        for header in headers
        if not header.is_control and outcomes.state(header) == "committed"
    )
    return count + rest, rest == 0, len(headers)


def _headers_from(log: PartitionLog, offset: int) -> Iterator[BatchHeader]:
    for segment in log.segments[segment_of(log.segments, offset) :]:
        if offset < segment.next_offset:
            position = segment.locate(offset)[0] if offset > segment.base_offset else 0
            yield from (header for _, header in segment.headers_from(position))


def _marker_state(records: Iterator[Record]) -> State:
    marker = next(map(decode_marker, records), None)
    return "abort marker" if marker is not None and not marker.is_commit else "commit marker"


class _Outcomes:
    """The outcomes of the transactions in an offset range. Query it in offset order, and before the next `await`."""

    def __init__(self, log: PartitionLog, start: int, end: int) -> None:
        self._producers = log.committed.producers
        self._aborted: defaultdict[int, list[AbortedTransaction]] = defaultdict(list)  # by producer, newest first
        if log.committed.has_aborted_transactions and start < end:
            for aborted in reversed(log.committed.aborted_transactions(Offset(start), Offset(end))):
                self._aborted[aborted.producer_id].append(aborted)

    def state(self, header: BatchHeader) -> State:
        if not header.is_transactional:
            return "committed"
        producer = self._producers.get(header.producer_id)
        open_from = None if producer is None else producer.txn_start_offset
        if open_from is not None and open_from <= header.base_offset:
            return "open"
        aborted = self._aborted[header.producer_id]
        while aborted and aborted[-1].last_offset < header.base_offset:
            aborted.pop()
        return "aborted" if aborted and aborted[-1].first_offset <= header.base_offset else "committed"
