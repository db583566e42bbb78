"""The group coordinator of one broker. Its state is stored in the topic `__consumer_offsets`."""

import asyncio
import logging
import uuid
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final
from uuid import UUID

from exactlog.broker.coordinator.assignable_topics import AssignableTopics
from exactlog.broker.coordinator.group_losses import GroupLosses
from exactlog.broker.coordinator.regex_matches import RegexMatches
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.shards import Shards
from exactlog.broker.coordinator.share_sessions import ShareSessions
from exactlog.broker.timers import Timers
from exactlog.broker.topics.topic_registry import Topic, TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.group.group_record import OffsetCommitRecord
from exactlog.core.group.shard import GroupLimits, GroupShard
from exactlog.core.model.clock import Clock
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.decisions import Decision
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.metrics import Registry
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.guarded_clock import deletion_time_ms, is_in_doubt

_logger = logging.getLogger(__name__)

Runner = ShardRunner[GroupShard]

READER_GRACE_MS = 10_000
"""How long superseded records stay in `__consumer_offsets` after a rewrite, for lag monitors that follow the topic."""

_EXPIRY: Final = "offsets-expiry"
_CLEANUP_OFFSETS_MAX = 2_000  # per group commit; deleting them takes about 30 ms of the event loop


class GroupCoordinator(Shards[GroupShard]):
    """Routes each group to its shard, and removes offsets that expire or whose topic is deleted.

    Used only on the event loop.
    """

    def __init__(
        self,
        *,
        config: BrokerConfig,
        topics: TopicRegistry,
        scheduler: CommitScheduler,
        timers: Timers,
        clock: Clock,
        metrics: Registry,
        new_topic_id: Callable[[], UUID],
        new_id: Callable[[], str] = lambda: str(uuid.uuid4()),
        restored_epoch: int = 0,
        allows_format: Callable[[ClusterFormat], bool],
    ) -> None:
        limits = _limits(config)
        regex_matches = RegexMatches(topics)
        assignable = AssignableTopics(topics, regex_matches)
        self.share_sessions = ShareSessions(topics, metrics)
        super().__init__(
            topic=CONSUMER_OFFSETS,
            partition_count=config.offsets_topic_num_partitions,
            config=lambda: _offsets_topic_config(config),
            make_machine=lambda _: GroupShard(limits, assignable, new_id=new_id, allows_format=allows_format),
            topics=topics,
            scheduler=scheduler,
            timers=timers,
            clock=clock,
            new_topic_id=new_topic_id,
            on_loaded=self._start_shard,
            on_dismissed=lambda runner: timers.cancel((_EXPIRY, runner)),
            on_effect=self.share_sessions.on_window_changed,
            trim_delay_ms=READER_GRACE_MS,
        )
        self._restored_epoch = restored_epoch
        self.regex_matches = regex_matches
        self.losses = GroupLosses(self, clock, metrics)
        self._expiry_interval_ms = config.offsets_retention_check_interval_ms
        self._tasks: set[asyncio.Task[None]] = set()
        topics.when_deleted(self._on_any_topic_deleted)
        metrics.gauge("exactlog_groups", "Consumer groups that are loaded.", read=self.count_groups)

    def force_rebalance(self, group_id: str) -> bool:
        """Rebalance a group now, as if a member had joined. Return False if the group is not loaded."""
        runner = self.find(group_id)
        if runner is None or not runner.machine.has_group(group_id):
            return False
        runner.decide(lambda shard, now_ms: shard.force_rebalance(group_id, now_ms=now_ms))
        return True

    def resign(self) -> None:
        """Stop all shards, and the matching of regex subscriptions."""
        super().resign()
        self.regex_matches.stop()
        self.losses.stop()
        self.share_sessions.wake_all()

    def _start_shard(self, runner: Runner) -> None:
        """Forget the members from before a restore, because one that is still running could commit a lost offset.

        That writes records in a newer epoch, so it happens only once.
        """
        table = runner.partition.table
        has_tail = runner.partition.high_watermark > table.next_offset
        has_newer_records = has_tail or any(entry.epoch > self._restored_epoch for entry in table.leader_epochs)
        if self._restored_epoch and not has_newer_records:
            runner.decide(lambda shard, now_ms: shard.forget_members(now_ms=now_ms))
        self._expire_regularly(runner)

    def _expire_regularly(self, runner: Runner) -> None:
        self._timers.set((_EXPIRY, runner), self._expiry_interval_ms, partial(self._expire, runner))

    def _expire(self, runner: Runner) -> None:
        if runner.is_usable:
            if not is_in_doubt(self._clock):
                _clean_up(runner, partial(_expire_offsets, deletion_time_ms(self._clock)))
            self._expire_regularly(runner)

    def _on_any_topic_deleted(self, topic: Topic) -> None:
        """Delete the committed offsets for the topic in all groups, including those that are not loaded yet."""
        if topic.name != CONSUMER_OFFSETS:
            task = start_task(self._drop_offsets(topic.name, topic.topic_id))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _drop_offsets(self, topic: str, topic_id: UUID) -> None:
        loaded = await self.load_each()
        for index, error in loaded.missing.items():
            _logger.error(
                "%s-%d: cannot remove offsets of deleted topic %s: %s", CONSUMER_OFFSETS, index, topic, error.name
            )
        for runner in loaded.runners:
            _delete_topic(runner, topic, topic_id)

    def count_groups(self) -> int:
        """Count the groups of all loaded shards."""
        return sum(runner.machine.group_count for runner in self.runners())


def _expire_offsets(deletion_ms: int, shard: GroupShard, group_ids: list[str], _now_ms: int) -> Decision:
    decision = shard.expire_offsets(group_ids, now_ms=deletion_ms)
    topics: dict[str, set[str]] = {}
    for record in decision.records:
        if isinstance(record, OffsetCommitRecord):
            topics.setdefault(record.group_id, set()).add(record.topic_partition.topic)
    for group_id, names in topics.items():
        _logger.warning(
            "the unused offsets of group %r in %s have expired (offsets.retention.minutes), so its consumers will "
            "start as auto.offset.reset says",
            group_id,
            ", ".join(sorted(names)),
        )
    return decision


def _delete_topic(runner: Runner, topic: str, topic_id: UUID) -> None:
    if runner.machine.shares is not None:
        runner.decide(lambda shard, _: shard.open_shares().delete_topic(topic_id))
    _clean_up(runner, lambda shard, groups, now_ms: shard.delete_topic(topic, groups, topic_id=topic_id, now_ms=now_ms))


_Cleanup = Callable[[GroupShard, list[str], int], Decision]


def _clean_up(runner: Runner, work: _Cleanup) -> None:
    """Apply a cleanup to all groups of a shard, a slice at a time. Other requests are served between the slices."""
    _clean_next(runner, work, runner.machine.group_slices(offsets_max=_CLEANUP_OFFSETS_MAX))


def _clean_next(runner: Runner, work: _Cleanup, slices: Iterator[list[str]]) -> None:
    groups = next(slices, None)
    if groups is not None and runner.is_usable:
        runner.decide(lambda shard, now_ms: work(shard, groups, now_ms))
        runner.when_committed(partial(_clean_next_soon, runner, work, slices))


def _clean_next_soon(runner: Runner, work: _Cleanup, slices: Iterator[list[str]], error: ErrorCode) -> None:
    if error is ErrorCode.NONE:  # Otherwise the disk is failing, and the offsets stay.
        asyncio.get_running_loop().call_soon(_clean_next, runner, work, slices)


def _limits(config: BrokerConfig) -> GroupLimits:
    return GroupLimits(
        session_timeout_ms_min=config.group_min_session_timeout_ms,
        session_timeout_ms_max=config.group_max_session_timeout_ms,
        initial_rebalance_delay_ms=config.group_initial_rebalance_delay_ms,
        members_max=config.group_max_size,
        offset_metadata_bytes_max=config.offset_metadata_max_bytes,
        offsets_retention_ms=config.offsets_retention_minutes * 60_000,
        keeps_transactional_offsets=config.offsets_retention_keep_transactional,
        consumer_session_timeout_ms=config.group_consumer_session_timeout_ms,
        consumer_heartbeat_interval_ms=config.group_consumer_heartbeat_interval_ms,
        consumer_members_max=config.group_consumer_max_size,
        migration_policy=config.group_consumer_migration_policy.lower(),
        assignors=config.group_consumer_assignors,
        assignment_interval_ms=config.group_consumer_assignment_interval_ms,
    )


def _offsets_topic_config(config: BrokerConfig) -> TopicConfig:
    overrides = {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "segment.bytes": str(config.offsets_topic_segment_bytes),
    }
    checked = validate_topic_config(overrides, defaults=config.topic_defaults)
    if isinstance(checked, InvalidConfig):
        raise InvariantError(str(checked))
    return checked
