"""kafka-journal's formulas for the `segment` column, which is part of its Cassandra partition keys.

A head row's segment is a hash bucket of the journal id. An event's segment is a fixed-size range of sequence numbers.
Both formulas must match kafka-journal exactly, or neither program finds the other's rows.
"""

from collections.abc import Iterator
from typing import Final

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.keys import SEQ_NR_MIN, SeqRange
from exactlog.core.journal.rows import SEGMENT_SIZE_MIN

SEGMENTS: Final = 10_000
"""The number of buckets for new head rows."""
SEGMENTS_BEFORE: Final = 100
"""The number of buckets in older versions of kafka-journal. Head rows written then stay in their bucket."""


def java_hash(text: str) -> int:
    """Compute Java's `String.hashCode`: a signed 32-bit hash over UTF-16 code units."""
    units = text.encode("utf-16-be", "surrogatepass")
    value = 0
    for at in range(0, len(units), 2):
        value = (31 * value + (units[at] << 8 | units[at + 1])) & 0xFFFFFFFF
    return value - 2**32 if value >= 2**31 else value


def head_segment(key_id: str, *, segments: int) -> int:
    """Return the bucket of a head row, from the hash of the lower-cased id.

    The absolute value is taken in 64 bits, because -2^31 has no 32-bit negation. Lower-casing ignores the locale. A JVM
    with a Turkish locale lower-cases `I` differently and finds only its own rows.
    """
    return abs(java_hash(key_id.lower())) % segments


def head_segments(key_id: str, *, first: int = SEGMENTS, second: int = SEGMENTS_BEFORE) -> tuple[int, ...]:
    """Return the buckets to search for a head row, in order. A new row is written to the first."""
    found = head_segment(key_id, segments=first)
    return (found,) if first == second else (found, head_segment(key_id, segments=second))


def event_segment(seq_nr: int, segment_size: int) -> int:
    """Return the zero-based segment of an event. Raises `JournalInputError` if the size is below 2."""
    if segment_size < SEGMENT_SIZE_MIN:
        raise JournalInputError(f"the segment size must be at least {SEGMENT_SIZE_MIN}, not {segment_size}")
    return (seq_nr - SEQ_NR_MIN) // segment_size


def event_segments(seq_range: SeqRange, segment_size: int) -> range:
    """Return the segments that cover these sequence numbers, in ascending order."""
    return range(event_segment(seq_range.first, segment_size), event_segment(seq_range.last, segment_size) + 1)


def segments_of_partition(partition: int, *, partitions: int, segments: int) -> Iterator[int]:
    """Yield the head row buckets that one of `partitions` workers scans. Together the workers cover all.

    If there are more workers than buckets, several workers scan the same bucket.
    """
    if partitions >= segments:
        yield partition % segments
    else:
        yield from range(partition, segments, partitions)
