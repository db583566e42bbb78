"""The restrictions that a query's filters put on a read."""

from typing import Final

from msgspec import Struct

from exactlog.core.model.ids import TopicPartition

_NUMBER_MAX: Final = 2**63 - 1


class Interval(Struct, frozen=True):
    """The integers from `low` to `high`, both inclusive. It is empty if `low` is greater."""

    low: int = -_NUMBER_MAX
    high: int = _NUMBER_MAX

    def __and__(self, other: "Interval") -> "Interval":
        return Interval(max(self.low, other.low), min(self.high, other.high))

    def __contains__(self, number: int) -> bool:
        return self.low <= number <= self.high


EVERYTHING: Final = Interval()


class Narrowing(Struct, frozen=True):
    """The restrictions that filters put on a read. None means no restriction.

    Attributes:
        topics: the allowed topics.
        partitions: the allowed range of partition numbers.
        partition_numbers: the allowed set of partition numbers.
        offsets: the allowed offsets.
        versions: the delta versions whose rows are allowed.
        not_before_ms: the earliest allowed timestamp, in milliseconds since the epoch.
    """

    topics: frozenset[str] | None = None
    partitions: Interval = EVERYTHING
    partition_numbers: frozenset[int] | None = None
    offsets: Interval = EVERYTHING
    versions: Interval = EVERYTHING
    not_before_ms: int | None = None

    def admits(self, topic_partition: TopicPartition) -> bool:
        """Return whether a partition can have matching rows."""
        if self.topics is not None and topic_partition.topic not in self.topics:
            return False
        if self.partition_numbers is not None and topic_partition.partition not in self.partition_numbers:
            return False
        return topic_partition.partition in self.partitions
