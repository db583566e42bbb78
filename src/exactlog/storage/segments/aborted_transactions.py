"""Finds aborted transactions across a partition's segments, and rebuilds their indexes from the log."""

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from exactlog.core.log.aborted_index_format import AbortedInRange, AbortedTransaction
from exactlog.core.log.compaction import AbortedRanges
from exactlog.core.log.producer_state import ProducerStates
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import Offset
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.control_record_format import decode_marker_batch
from exactlog.storage.fs.cached_reads import waiting_for_disk
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.segments.lookup import segment_of
from exactlog.storage.segments.segment import Segment

_logger = logging.getLogger(__name__)

_BATCHES_SKIPPED_MAX: Final = 64  # bounds the reads that a deletion makes on the event loop


def find_aborted(
    segments: Sequence[Segment], start_offset: Offset, end_offset: Offset
) -> tuple[AbortedTransaction, ...]:
    """Return the aborted transactions that overlap an offset range, sorted by first offset.

    Args:
        segments: all segments of the partition.
        start_offset: the first offset of the range. A transaction may have begun before it.
        end_offset: the exclusive end, at most the last stable offset.

    Raises:
        DamageError, OSError: an index is corrupt and cannot be rebuilt from the segments.
    """
    found: list[AbortedTransaction] = []
    for segment in segments[segment_of(segments, start_offset) :]:
        if not len(segment.aborted):
            continue
        in_range = _query_index(segments, segment, start_offset, end_offset)
        found += in_range.transactions
        if in_range.is_complete:
            break
    found.sort(key=lambda aborted: aborted.first_offset)
    return tuple(found)


def rebuild_aborted(
    segments: Sequence[Segment], damaged: Collection[Segment], *, pause: Callable[[], None] = lambda: None
) -> None:
    """Rebuild the `damaged` segments' indexes in memory, by scanning from the first segment to the last damaged one.

    If the start of a transaction has been deleted, its row records the first offset that remains. `pause` is
    called before each batch.

    Raises:
        DamageError, OSError: a segment is corrupt or cannot be read.
    """
    left, producers = set(damaged), ProducerStates()
    for segment in segments:
        if not left:
            return
        transactions = []
        for position, header in segment.headers_from(0):
            pause()
            aborted = _follow(producers, segment, position, header)
            if aborted is not None:
                transactions.append(aborted)
        if segment in left:
            left.remove(segment)
            segment.aborted.replace(transactions)


def _query_index(
    segments: Sequence[Segment], segment: Segment, start_offset: Offset, end_offset: Offset
) -> AbortedInRange:
    try:
        return segment.aborted.find(start_offset, end_offset)
    except (DamageError, OSError) as error:
        raise_if_interrupt(error)
        _logger.warning("%s: its index of aborted transactions cannot be used: %s", segment.path, error)
        with waiting_for_disk():
            rebuild_aborted(segments, [segment])
        _logger.warning("%s: rebuilt the index of aborted transactions", segment.path)
        return segment.aborted.find(start_offset, end_offset)


def _follow(
    producers: ProducerStates, segment: Segment, position: int, header: BatchHeader
) -> AbortedTransaction | None:
    """Apply one batch to the producer state. Return the transaction that it aborts, if any."""
    if header.is_control:
        try:
            marker = decode_marker_batch(segment.read_batch(position, header))
        except DecodeError as error:
            raise DamageError(f"{segment.path}, byte {position}: {error}") from error
        return None if marker is None else producers.replay_marker(header, marker)[1]
    if header.is_transactional:
        producers.replay(header)
    return None


def end_of_records(segments: Sequence[Segment], offset: int, *, start_offset: int) -> int:
    """Go back from an offset over transaction markers and aborted batches, at most to `start_offset`.

    A batch that cannot be read counts as records, so that a corrupt segment can still be deleted.
    """
    with suppress(DamageError, OSError):
        for _ in range(_BATCHES_SKIPPED_MAX):
            if offset <= start_offset:
                break
            header = segments[segment_of(segments, offset - 1)].locate(offset - 1)[1]
            if header.base_offset >= offset or not (header.is_control or _is_aborted(segments, header)):
                break
            offset = max(start_offset, header.base_offset)
    return offset


def _is_aborted(segments: Sequence[Segment], header: BatchHeader) -> bool:
    if not header.is_transactional:
        return False
    return AbortedRanges(find_aborted(segments, header.base_offset, header.next_offset)).has(header)
