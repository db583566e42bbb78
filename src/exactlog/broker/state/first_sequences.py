"""Producers that a partition does not know yet: none of their batches overtakes another.

A partition that knows nothing of a producer takes whatever sequence it begins with. So the lowest one that has come is
kept until a batch is committed: the first may be refused, and come again, when a later one could be let in, and a
client takes the acknowledgement of the later one for both. Apache Kafka does so while it verifies a transaction
(``VerificationStateEntry``, KAFKA-14920); here it also holds where the disk refuses, or the partition is not open.
"""

from collections.abc import Hashable

from exactlog.core.model.ids import ProducerEpoch
from exactlog.core.model.limits import FIRST_SEQUENCES_MAX


class FirstSequences:
    """The lowest first sequences, by partition and producer."""

    def __init__(self) -> None:
        self._outstanding: dict[Hashable, tuple[ProducerEpoch, int]] = {}

    def note(self, key: Hashable, *, producer_epoch: ProducerEpoch, first_sequence: int) -> None:
        """A batch has come; below 0 it has no sequence. Where there are too many, the oldest is forgotten."""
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
        """What a batch may begin with at most, where its producer is not known; None: anything."""
        found = self._outstanding.get(key)
        return None if found is None else found[1]

    def end(self, key: Hashable) -> None:
        """The partition knows the producer for good, or nothing of it will come again."""
        self._outstanding.pop(key, None)
