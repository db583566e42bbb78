"""Offsets in open transactions. They take effect when the commit marker is written.

The offset that was written last wins, regardless of which transaction ends last. A pending offset is therefore
superseded when an offset written after it takes effect. Even a superseded offset makes its partition unstable until its
transaction ends.
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from msgspec import Struct

from exactlog.core.group.group_record import OffsetCommitRecord
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.model.ids import ProducerId, TopicPartition

_ENTRY_BYTES: Final = 600  # approximate memory per entry, excluding metadata
_NONE: Final[Mapping[TopicPartition, Mapping[ProducerId, PendingOffset]]] = MappingProxyType({})


def pending_bytes(metadata: str) -> int:
    """Estimate the memory used by a pending offset with this metadata."""
    return _ENTRY_BYTES + len(metadata)


class PendingOffset(Struct, frozen=True):
    """A pending offset, and whether a later offset has already taken effect."""

    committed: CommittedOffset
    is_superseded: bool = False


class PendingOffsets:
    """Pending offsets by group, partition and producer, in write order.

    Attributes:
        size_bytes: their estimated memory use.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._groups: dict[str, dict[TopicPartition, dict[ProducerId, PendingOffset]]] = {}
        """Contains only groups and partitions that have a pending offset."""
        self._keys_by_producer: dict[ProducerId, dict[tuple[str, TopicPartition], None]] = {}

    def __bool__(self) -> bool:
        return bool(self._keys_by_producer)

    def groups(self) -> list[str]:
        """Return the groups that have pending offsets."""
        return list(self._groups)

    def of_group(self, group_id: str) -> Mapping[TopicPartition, Mapping[ProducerId, PendingOffset]]:
        """Return a group's pending offsets. An unknown group has none."""
        return self._groups.get(group_id, _NONE)

    def add(
        self, producer_id: ProducerId, group_id: str, topic_partition: TopicPartition, committed: CommittedOffset
    ) -> None:
        """Add the partition's newest pending offset. An identical value keeps its position and is not superseded."""
        of_partition = self._groups.setdefault(group_id, {}).setdefault(topic_partition, {})
        known = of_partition.get(producer_id)
        if known is None:
            self._keys_by_producer.setdefault(producer_id, {})[group_id, topic_partition] = None
        elif known.committed != committed:
            del of_partition[producer_id]
        self.size_bytes += pending_bytes(committed.metadata)
        if known is not None:
            self.size_bytes -= pending_bytes(known.committed.metadata)
        of_partition[producer_id] = PendingOffset(committed)

    def supersede(self, group_id: str, topic_partition: TopicPartition) -> None:
        """Mark the partition's pending offsets as superseded, because a later offset took effect."""
        of_partition = self._groups.get(group_id, {}).get(topic_partition, {})
        for producer_id, pending in of_partition.items():
            of_partition[producer_id] = PendingOffset(pending.committed, is_superseded=True)

    def drop(self, group_id: str, topic_partition: TopicPartition) -> None:
        """Discard the partition's pending offsets, because the group's offset there was deleted."""
        for producer_id in list(self._groups.get(group_id, {}).get(topic_partition, ())):
            self._remove(producer_id, group_id, topic_partition)
            keys = self._keys_by_producer[producer_id]
            del keys[group_id, topic_partition]
            if not keys:
                del self._keys_by_producer[producer_id]

    def end(self, producer_id: ProducerId, *, is_commit: bool) -> list[tuple[str, TopicPartition, PendingOffset]]:
        """End the producer's transaction, and return the offsets that it commits, including superseded ones."""
        committed = []
        for group_id, topic_partition in self._keys_by_producer.pop(producer_id, {}):
            pending = self._groups[group_id][topic_partition][producer_id]
            if is_commit:
                committed.append((group_id, topic_partition, pending))
            if is_commit and not pending.is_superseded:
                self._supersede_before(producer_id, self._groups[group_id][topic_partition])
            self._remove(producer_id, group_id, topic_partition)
        return committed

    def records(
        self, group_id: str, topic_partition: TopicPartition
    ) -> Iterator[tuple[ProducerId, OffsetCommitRecord]]:
        """Yield the records of a partition's pending offsets that are not superseded."""
        for producer_id, pending in self.of_group(group_id).get(topic_partition, {}).items():
            if not pending.is_superseded:
                yield producer_id, OffsetCommitRecord(group_id, topic_partition, pending.committed)

    def copy(self) -> PendingOffsets:
        """Return a copy that can be modified independently. The immutable values are shared."""
        copy = PendingOffsets()
        copy.size_bytes = self.size_bytes
        copy._groups = {
            group_id: {topic_partition: dict(of_partition) for topic_partition, of_partition in of_group.items()}
            for group_id, of_group in self._groups.items()
        }
        copy._keys_by_producer = {producer_id: dict(keys) for producer_id, keys in self._keys_by_producer.items()}
        return copy

    def _supersede_before(self, producer_id: ProducerId, of_partition: dict[ProducerId, PendingOffset]) -> None:
        for earlier, pending in of_partition.items():
            if earlier == producer_id:
                break
            of_partition[earlier] = PendingOffset(pending.committed, is_superseded=True)

    def _remove(self, producer_id: ProducerId, group_id: str, topic_partition: TopicPartition) -> None:
        of_group = self._groups[group_id]
        of_partition = of_group[topic_partition]
        self.size_bytes -= pending_bytes(of_partition.pop(producer_id).committed.metadata)
        if not of_partition:
            del of_group[topic_partition]
        if not of_group:
            del self._groups[group_id]
