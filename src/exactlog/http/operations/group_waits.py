"""Finds the open transactions that groups wait for, from the coordinators' memory.

A group waits in two ways. It has read all committed records before a partition's oldest open transaction. Or a
transaction has pending offsets of the group, so that no member can get its start until that one ends (KIP-447).

Only a share group has a known isolation level. A consumer group counts as `read_committed`, unless it has committed an
offset after the last stable offset.
"""

from collections.abc import Collection, Iterator
from functools import cache
from typing import Final, NamedTuple

from exactlog.broker.handling.turns import in_turns
from exactlog.core.config.group_configs import group_config
from exactlog.core.group.limits import is_write_record
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.ids import ProducerId, TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.http.caller import Caller
from exactlog.http.operations.group_positions import GROUPS_PER_TURN, group_shards
from exactlog.http.operations.log_scan import count_committed
from exactlog.http.operations.topics import partitions_of
from exactlog.storage.partition.partition_log import PartitionLog

_BATCHES_BEFORE_WAITING_MAX: Final = 32  # a consumer's offset usually precedes a few markers and aborted batches


class Wait(NamedTuple):
    """A group waits for a producer's transaction. For pending offsets, `partition` is the one that stores them."""

    group: str
    producer_id: ProducerId
    partition: TopicPartition


async def find_waits(caller: Caller, group_ids: Collection[str] | None = None) -> list[Wait]:
    """Return the waits of these groups, or of all. Hidden groups and topics, and closed partitions, are left out."""
    finder = _Finder(caller)
    waits: list[Wait] = []
    for shard in await group_shards(caller):
        async for group_id in in_turns(shard.group_ids() if group_ids is None else group_ids, GROUPS_PER_TURN):
            if not is_write_record(group_id) and caller.allows(Operation.DESCRIBE, ResourceType.GROUP, group_id):
                waits += finder.waits_of(shard, group_id)
    return waits


def share_group_reads_committed(caller: Caller, group_id: str) -> bool:
    """Return whether a share group stops at an open transaction."""
    runner = caller.services.groups.find(group_id)
    shares = None if runner is None else runner.machine.shares
    overrides = {} if shares is None else shares.overrides.get(group_id, {})
    return group_config(overrides, caller.services.config).share_isolation_level == "read_committed"


class _Finder:
    """Searches each topic once for the partitions that an open transaction holds."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller
        self._held_in = cache(self._find_held)
        self._is_at_end = cache(_is_at_stable_end)
        self._holder_of = cache(_oldest_open_producer)

    def waits_of(self, shard: GroupShard, group_id: str) -> Iterator[Wait]:
        for producer_id in shard.pending_producers(group_id):
            index = self._caller.services.groups.partition_of(group_id) or 0
            yield Wait(group_id, producer_id, TopicPartition(CONSUMER_OFFSETS, index))
        for log, offset in (*self._consumer_positions(shard, group_id), *self._share_positions(shard, group_id)):
            if self._is_at_end(log, offset) and (holder := self._holder_of(log)) is not None:
                yield Wait(group_id, holder, log.topic_partition)

    def _consumer_positions(self, shard: GroupShard, group_id: str) -> Iterator[tuple[PartitionLog, int]]:
        offsets = shard.offsets(group_id)
        subscribed = shard.subscribed_topics(group_id)
        for topic in subscribed | {key.topic for key in offsets}:
            for log in self._held_in(topic):
                committed = offsets.get(log.topic_partition)
                if committed is None or committed.offset < 0:
                    # A running consumer commits after it has read something, so this one has found nothing to read.
                    yield log, log.last_stable_offset if topic in subscribed else log.log_start_offset
                elif committed.offset <= log.last_stable_offset:
                    yield log, committed.offset

    def _share_positions(self, shard: GroupShard, group_id: str) -> Iterator[tuple[PartitionLog, int]]:
        group = None if shard.shares is None else shard.shares.groups.get(group_id)
        if group is None or not share_group_reads_committed(self._caller, group_id):
            return
        for topic in filter(None, map(self._caller.services.topics.by_id, group.windows)):
            for log in self._held_in(topic.name):
                if (window := group.windows[topic.topic_id].get(log.topic_partition.partition)) is not None:
                    yield log, window.end_offset

    def _find_held(self, name: str) -> list[PartitionLog]:
        topic = self._caller.services.topics.by_name(name)
        if topic is None or not self._caller.may_describe(name):
            return []
        logs = map(self._caller.open_log, partitions_of(topic))
        return [log for log in logs if log is not None and log.last_stable_offset < log.high_watermark]


def _is_at_stable_end(log: PartitionLog, offset: int) -> bool:
    if log.failure is not None:  # it was closed since the search
        return False
    return count_committed(log, offset, end=log.last_stable_offset, batches_max=_BATCHES_BEFORE_WAITING_MAX)[0] == 0


def _oldest_open_producer(log: PartitionLog) -> ProducerId | None:
    entries = log.committed.producers.entries()
    starts = {each.txn_start_offset: each.producer_id for each in entries if each.txn_start_offset is not None}
    return starts[min(starts)] if starts else None
