"""Prevents a later batch from overtaking the first batch of a producer that a partition does not know yet.

A partition accepts any sequence number from an unknown producer. If the first batch gets a retriable error and the
second is stored, the client treats both as delivered and the first is lost. So the lowest sequence seen is remembered
until a batch is committed, and higher ones are rejected. Apache Kafka does this while it verifies a transaction
(``VerificationStateEntry``, KAFKA-14920). Here it also covers storage errors and partitions that are not open.
"""

from collections.abc import Hashable

from exactlog.core.model.ids import ProducerEpoch
from exactlog.core.model.limits import FIRST_SEQUENCES_MAX


class FirstSequences:
    """The lowest base sequence seen for each partition and producer."""

    def __init__(self) -> None:
        self._outstanding: dict[Hashable, tuple[ProducerEpoch, int]] = {}

    def note(self, key: Hashable, *, producer_epoch: ProducerEpoch, first_sequence: int) -> None:
        """Record a batch, unless it has no sequence (below 0). At capacity, evict the oldest entry."""
        if first_sequence < 0:
            return
        found = self._outstanding.get(key)
        if found is None:
            if len(self._outstanding) >= FIRST_SEQUENCES_MAX:
                del self._outstanding[next(iter(self._outstanding))]
        elif found[0] > producer_epoch or (found[0] == producer_epoch and found[1] <= first_sequence):
            return
        self._outstanding[key] = producer_epoch, first_sequence

    def lowest(self, key: Hashable) -> int | None:
        """Return the highest base sequence to accept from the unknown producer, or None for no limit."""
        found = self._outstanding.get(key) if self._outstanding else None
        return None if found is None else found[1]

    def end(self, key: Hashable) -> None:
        """Forget a key, because the producer now has committed state or will not retry."""
        if self._outstanding:
            self._outstanding.pop(key, None)
