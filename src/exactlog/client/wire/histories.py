"""Asks the leaders for the histories of partitions, against which readers check their positions.

OffsetForLeaderEpoch returns where an epoch ends, which is where the next known one starts. So the epochs are listed by
walking back from the current one. It needs only the Describe permission on the topic, and works on Apache Kafka too.

Each restart of a broker adds an epoch, and a round trip for each of hundreds would take a distant client a minute. So
a round also asks about the following epochs, in pipelined requests. The walk may skip those, because the partition had
no write in them. The number of requests therefore grows only with the epochs that it has found.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final
from uuid import UUID

from exactlog.client.arguments import check_partitions
from exactlog.client.ports import EARLIEST, LATEST, ClientSettings
from exactlog.client.wire.admin import WireAdmin
from exactlog.client.wire.cluster import Cluster, TopicMetadata, has_topic_id
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import Progress, retry
from exactlog.concurrency.tasks import all_of
from exactlog.core.log.positions import EpochStart, PartitionHistory
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import DecodeError, UnsupportedError
from exactlog.core.model.ids import BrokerId, TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from exactlog.core.security.needs import on_topic

_FIRST_VERSION_FOR_CONSUMERS: Final = 3
_CONSUMER: Final = -1
_ROUND_REQUESTS_MAX: Final = 128
_ROUND_EPOCHS_MAX: Final = 4096  # over all partitions, so that a round stays far below the timeout of a request


class _Walk:
    """The walk through one partition's epochs.

    Attributes:
        epoch: the epoch whose start is requested next, or None when the walk has ended.
        found: the epochs so far, newest first.
        first_response: the response that has exactlog's additional fields.
    """

    def __init__(self, leader_epoch: int, known: tuple[EpochStart, ...]) -> None:
        self.epoch = leader_epoch if leader_epoch >= 0 else None
        self.found: list[EpochStart] = []
        self.first_response = EpochEndOffset()
        self._known = known

    def has_first_epoch_at(self, offset: int) -> bool:
        """Return whether this walk has newly assigned an offset to epoch 0, although there are later epochs."""
        epochs = _from_offset(self.found, offset)
        return len(epochs) > 1 and epochs[0].epoch == 0 and epochs != self._known

    def next_epochs(self, count_max: int) -> list[int]:
        """Return the epochs to ask about in the next round, newest first."""
        if self.epoch is None:
            return []
        count = min(count_max, 2 * len(self.found))
        return [self.epoch, *range(self.epoch - 1, max(-1, self.epoch - count), -1)]

    def step(self, response: EpochEndOffset) -> None:
        """Take the end of the epoch before `epoch`."""
        assert self.epoch is not None, "an ended walk sends no request"
        entry = EpochStart(self.epoch, response.end_offset if self.epoch else 0)
        self.epoch = None
        if not self.found:
            self.first_response = response
        # For an epoch that is older than all known ones, the broker returns the start of the oldest again.
        if response.end_offset < 0 or (self.found and entry.start_offset >= self.found[-1].start_offset):
            return
        if self._known and entry == self._known[-1]:  # earlier epochs cannot change while this one lasts
            self.found += reversed(self._known)
            return
        self.found.append(entry)
        if entry.start_offset > 0:
            self.epoch = min(response.leader_epoch, entry.epoch - 1)


class WireHistories:
    """Implements `Admin.describe_histories`."""

    def __init__(self, cluster: Cluster, admin: WireAdmin, settings: ClientSettings) -> None:
        self._cluster = cluster
        self._admin = admin
        self._settings = settings
        self._known: dict[TopicPartition, tuple[UUID, tuple[EpochStart, ...]]] = {}

    async def describe_histories(
        self, topic_partitions: Collection[TopicPartition]
    ) -> dict[TopicPartition, PartitionHistory]:
        """See `Admin`."""
        check_partitions("topic_partitions", topic_partitions)
        if not topic_partitions:
            return {}
        # The offsets come first, so that the epochs cover them even if the leader changes in between.
        starts = await self._admin.list_offsets(dict.fromkeys(topic_partitions, EARLIEST))
        ends = await self._admin.list_offsets(dict.fromkeys(topic_partitions, LATEST))
        progress = Progress()
        attempt = partial(self._attempt, topic_partitions, progress)
        topics, walks = await retry("list leader epochs", attempt, self._settings, progress)
        # No response shows where epoch 0 starts, so it would seem to hold the offsets of a trim during the walk.
        unsure = [name for name, walk in walks.items() if walk.has_first_epoch_at(starts[name].offset or 0)]
        epoch_starts = dict(starts)
        if unsure:
            epoch_starts |= await self._admin.list_offsets(dict.fromkeys(unsure, EARLIEST))
        histories = {}
        for topic_partition, walk in walks.items():
            topic, extra = topics[topic_partition.topic], walk.first_response
            start = starts[topic_partition].offset or 0
            epochs = _from_offset(walk.found, epoch_starts[topic_partition].offset or 0)
            self._known[topic_partition] = topic.listing.topic_id, epochs
            histories[topic_partition] = PartitionHistory(
                topic_id=str(topic.listing.topic_id) if has_topic_id(topic) else None,
                start_offset=start,
                end_offset=ends[topic_partition].offset or 0,
                epochs=epochs,
                deleted_records_end=None if extra.deleted_records_end < 0 else extra.deleted_records_end,
                deleted_records_epoch=extra.deleted_records_epoch,
                removed_tombstones_end=extra.removed_tombstones_end,
                compacted_end=extra.compacted_end,
                restored_epoch=extra.restored_epoch,
                trimmed_timestamp=extra.trimmed_timestamp,
                expired_timestamp=extra.expired_timestamp,
            )
        return histories

    async def _attempt(
        self, topic_partitions: Collection[TopicPartition], progress: Progress
    ) -> tuple[dict[str, TopicMetadata], dict[TopicPartition, _Walk]]:
        names = sorted({topic_partition.topic for topic_partition in topic_partitions})
        for name in names:
            self._cluster.forget(name)
        await self._cluster.metadata(names)
        topics = {name: await self._cluster.topic(name) for name in names}
        walks: dict[TopicPartition, _Walk] = {}
        by_leader: defaultdict[BrokerId, dict[TopicPartition, _Walk]] = defaultdict(dict)
        for topic_partition in topic_partitions:
            topic = topics[topic_partition.topic]
            known_id, known = self._known.get(topic_partition, (None, ()))
            is_known = has_topic_id(topic) and known_id == topic.listing.topic_id
            walk = _Walk(topic.leader_epoch(topic_partition.partition), known if is_known else ())
            by_leader[await self._cluster.leader_of(topic_partition)][topic_partition] = walks[topic_partition] = walk
        for leader_id, led in by_leader.items():
            connection = await self._cluster.connection_to(leader_id)
            while await _walk_one_round(connection, led, topics):
                progress.note(sum(len(walk.found) for walk in walks.values()))
        return topics, walks


async def _walk_one_round(
    connection: BrokerConnection, walks: Mapping[TopicPartition, _Walk], topics: Mapping[str, TopicMetadata]
) -> bool:
    """Advance the walks of one leader's partitions by one round trip. Return False if all had ended."""
    try:
        version = connection.versions.pick(ApiKey.OFFSET_FOR_LEADER_EPOCH, at_least=_FIRST_VERSION_FOR_CONSUMERS)
    except UnsupportedError:  # The histories then have no epochs, and positions are checked without them.
        return False
    unfinished = {name: walk for name, walk in walks.items() if walk.epoch is not None}
    if not unfinished:
        return False
    count_max = min(_ROUND_REQUESTS_MAX, _ROUND_EPOCHS_MAX // len(unfinished))
    questions: defaultdict[int, dict[TopicPartition, int]] = defaultdict(dict)  # a request names a partition once
    for name, walk in unfinished.items():
        for index, epoch in enumerate(walk.next_epochs(count_max)):
            questions[index][name] = epoch
    responses = await all_of(
        connection.request(_request(epochs, topics), OffsetForLeaderEpochResponse, version=version)
        for epochs in questions.values()
    )
    for epochs, response in zip(questions.values(), responses, strict=True):
        results = {
            TopicPartition(topic.topic, result.partition): result
            for topic in response.topics
            for result in topic.partitions
        }
        for name, epoch in epochs.items():
            what = f"list the leader epochs of {name}"
            if name not in results:
                raise DecodeError(f"{what}: the partition is missing from the response")
            check(results[name].error_code, what, needs=[on_topic(Operation.DESCRIBE, name.topic)])
            if walks[name].epoch == epoch:
                walks[name].step(results[name])
    return True


def _from_offset(newest_first: Sequence[EpochStart], start_offset: int) -> tuple[EpochStart, ...]:
    """Sort the epochs, and cut them at the log start as the broker does. Remembered ones may begin before it."""
    kept = [each for each in newest_first if each.start_offset > start_offset]
    kept += [EpochStart(each.epoch, start_offset) for each in newest_first[len(kept) : len(kept) + 1]]
    return tuple(reversed(kept))


def _request(epochs: Mapping[TopicPartition, int], topics: Mapping[str, TopicMetadata]) -> OffsetForLeaderEpochRequest:
    """Ask for the end of the epoch before each given one. The leader rejects the request if its epoch has changed."""
    by_topic: defaultdict[str, list[OffsetForLeaderPartition]] = defaultdict(list)
    for (topic, partition), epoch in epochs.items():
        current = topics[topic].leader_epoch(partition)
        by_topic[topic].append(
            OffsetForLeaderPartition(partition=partition, current_leader_epoch=current, leader_epoch=max(0, epoch - 1))
        )
    requested = (OffsetForLeaderTopic(topic=name, partitions=tuple(found)) for name, found in by_topic.items())
    return OffsetForLeaderEpochRequest(replica_id=_CONSUMER, topics=tuple(requested))
