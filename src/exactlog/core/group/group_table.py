"""The newest value of each key in the group coordinator's log.

A shard keeps two tables. One includes uncommitted records, and the other holds only committed records.

A commit marker makes its offsets transactional, and every later offset of their keys inherits that. The log shows this
by itself, also a log of an older release. Only a rewrite drops the markers, so only its records store the flag.
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from msgspec.structs import replace

from exactlog.core.group.consumer_group_format import ConsumerGroupRecord
from exactlog.core.group.group_metadata_format import GroupMetadata
from exactlog.core.group.group_record import GroupMetadataRecord, GroupRecord, OffsetCommitRecord
from exactlog.core.group.pending_offsets import PendingOffsets
from exactlog.core.group.requests import NO_EXPIRY, CommittedOffset
from exactlog.core.model.decisions import UnknownRecord
from exactlog.core.model.ids import ProducerId, TopicPartition

_NO_OFFSETS: Final[Mapping[TopicPartition, CommittedOffset]] = MappingProxyType({})


class GroupTable:
    """Metadata and offsets by group. The values are immutable, so two tables can share them.

    Attributes:
        pending: the offsets in open transactions.
    """

    def __init__(self) -> None:
        self.pending = PendingOffsets()
        self._metadata: dict[str, GroupMetadata] = {}
        self._offsets: dict[str, dict[TopicPartition, CommittedOffset]] = {}
        self._consumer_records: dict[tuple[str, type, str], ConsumerGroupRecord] = {}
        self._unknown: dict[bytes, bytes] = {}

    def replay(self, record: GroupRecord, *, producer_id: ProducerId | None = None) -> None:
        """Apply a record. An offset with a producer id stays pending until that producer's transaction ends."""
        match record:
            case OffsetCommitRecord(group_id, topic_partition, committed):
                if committed is None:
                    self._remove_offset(group_id, topic_partition)
                    self.pending.drop(group_id, topic_partition)
                elif producer_id is None:
                    self.put_offset(group_id, topic_partition, committed)
                else:
                    self.pending.add(producer_id, group_id, topic_partition, committed)
            case GroupMetadataRecord(group_id, metadata):
                _put(self._metadata, group_id, metadata)
            case ConsumerGroupRecord(group_id, kind, name, stored):
                _put(self._consumer_records, (group_id, kind, name), None if stored is None else record)
            case UnknownRecord(key, value):
                _put(self._unknown, key, value)

    def end_transaction(self, producer_id: ProducerId, *, is_commit: bool) -> list[str]:
        """Apply or discard a producer's pending offsets, and return the groups whose offsets changed."""
        applied = self.pending.end(producer_id, is_commit=is_commit)
        for group_id, topic_partition, pending in applied:
            offsets = self._offsets.setdefault(group_id, {})
            newest = offsets[topic_partition] if pending.is_superseded else pending.committed
            offsets[topic_partition] = _transactional(newest)
        return [group_id for group_id, _, _ in applied]

    def copy(self) -> GroupTable:
        """Return a copy that can be modified independently."""
        copy = GroupTable()
        copy.pending = self.pending.copy()
        copy._metadata = dict(self._metadata)
        copy._offsets = {group_id: dict(offsets) for group_id, offsets in self._offsets.items()}
        copy._consumer_records = dict(self._consumer_records)
        copy._unknown = dict(self._unknown)
        return copy

    def offsets(self, group_id: str) -> Mapping[TopicPartition, CommittedOffset]:
        """Return a group's offsets. An unknown group has none."""
        return self._offsets.get(group_id, _NO_OFFSETS)

    def groups_with_offsets(self) -> list[str]:
        """Return the groups that have committed or pending offsets."""
        return [*self._offsets, *(group_id for group_id in self.pending.groups() if group_id not in self._offsets)]

    def partitions(self, group_id: str) -> Mapping[TopicPartition, None]:
        """Return the partitions in which a group has a committed or pending offset."""
        return dict.fromkeys((*self.offsets(group_id), *self.pending.of_group(group_id)))

    def live_records(self) -> Iterator[GroupRecord]:
        """Yield one record per live key. Replaying them rebuilds this table, except for pending offsets.

        The table may change between two records. Each record has its key's current value.
        """
        for group_id, metadata in _current_items(self._metadata):
            yield GroupMetadataRecord(group_id, metadata)
        for _, record in _current_items(self._consumer_records):
            yield record
        for group_id, offsets in _current_items(self._offsets):
            for topic_partition, committed in _current_items(offsets):
                yield OffsetCommitRecord(group_id, topic_partition, committed)
        for key, value in _current_items(self._unknown):
            yield UnknownRecord(key, value)

    def put_offset(self, group_id: str, topic_partition: TopicPartition, committed: CommittedOffset) -> None:
        """Set a group's offset. An identical value is a rewrite of the log, so it supersedes no pending offset."""
        offsets = self._offsets.setdefault(group_id, {})
        previous = offsets.get(topic_partition)
        if previous is not None and previous.is_transactional:
            committed = _transactional(committed)
        if self.pending and previous != committed:
            self.pending.supersede(group_id, topic_partition)
        offsets[topic_partition] = committed

    def _remove_offset(self, group_id: str, topic_partition: TopicPartition) -> None:
        offsets = self._offsets.get(group_id)
        if offsets is not None:
            offsets.pop(topic_partition, None)
            if not offsets:
                del self._offsets[group_id]


def _transactional(committed: CommittedOffset) -> CommittedOffset:
    """Flag an offset. It loses its own expiry time, because no record version has both."""
    return replace(committed, is_transactional=True, expire_timestamp_ms=NO_EXPIRY)


def _put[K, V](values: dict[K, V], key: K, value: V | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


def _current_items[K, V](values: Mapping[K, V]) -> Iterator[tuple[K, V]]:
    """Iterate over a mapping that may change meanwhile. Keys that are added later are left out."""
    for key in list(values):
        if (value := values.get(key)) is not None:
            yield key, value
