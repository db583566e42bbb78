"""Arithmetic on producer sequence numbers, which wrap from 2^31-1 to 0 (KIP-98).

A batch carries the sequence of its first record. The other records follow consecutively and may wrap around. This
matches Apache Kafka's ``DefaultRecordBatch.incrementSequence``.
"""

from typing import Final

from exactlog.core.model.ids import NO_SEQUENCE

SEQUENCE_MAX: Final = (1 << 31) - 1


def add_to_sequence(sequence: int, count: int) -> int:
    """Return the sequence ``count`` records after ``sequence``."""
    return (sequence + count) & SEQUENCE_MAX


def sequence_after(last_sequence: int) -> int:
    """Return the sequence that must follow ``last_sequence``, which is 0 after `NO_SEQUENCE`."""
    return 0 if last_sequence == NO_SEQUENCE else add_to_sequence(last_sequence, 1)
