"""The transaction coordinator of one broker: routes transactional ids to shards and executes their decisions.

The topic `__transaction_state` is created when a client first looks for a transaction coordinator. If it exists at
startup, its shards are loaded immediately in the background. Prepared transactions are then completed and open ones
time out, even if no client connects.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Hashable, Sequence
from functools import partial
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.broker.coordinator.end_txn_strategy import STRATEGIES
from exactlog.broker.coordinator.groups import GroupCoordinator
from exactlog.broker.coordinator.late_requests import ProducerHistories
from exactlog.broker.coordinator.pending_records import KeepLatestBuffer
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.shards import Shards
from exactlog.broker.coordinator.transaction_markers import MarkerWriter
from exactlog.broker.coordinator.transaction_orphans import Orphans
from exactlog.broker.coordinator.transaction_writes import AddCallback, BlockedProducer, TransactionWrites, Writer
from exactlog.broker.producer_ids import ProducerIds
from exactlog.broker.timers import Timers
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.definition import INT_MAX, InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.model.clock import Clock
from exactlog.core.model.decisions import Decision, Effect, Outcome
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import ProducerId, TopicPartition
from exactlog.core.model.metrics import Counter, Registry
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, TRANSACTION_STATE
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import (
    AddPartitionsRequest,
    EndRequest,
    ErrorOutcome,
    TransactionDescription,
    WriteMarkers,
)
from exactlog.core.transaction.shard import TransactionShard, describe_entry
from exactlog.core.transaction.states import ONGOING
from exactlog.core.transaction.timer_keys import TimeoutCheck
from exactlog.core.transaction.transaction_table import select_open_and_recent
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.guarded_clock import deletion_time_ms, is_in_doubt
from exactlog.storage.partition.waiters import WaitCallback, WaitFunction

_logger = logging.getLogger(__name__)

TransactionRunner = ShardRunner[TransactionShard]

_EXPIRY: Final = "transactional-ids-expiry"
_EXPIRY_CHECK_MS: Final = 3_600_000  # The same as Apache Kafka.


class TransactionCoordinator(Shards[TransactionShard]):
    """Connects the transaction shards to partitions, markers and timers. Used only on the event loop.

    Attributes:
        is_enabled: the value of `transactions.enabled`.
        markers: writes transaction markers.
        writes: admits transactional data to partitions.
        ends: takes the EndTxn requests.
        histories: recognize late requests under transaction version 1.
    """

    def __init__(
        self,
        *,
        config: BrokerConfig,
        leader_epoch: int,
        topics: TopicRegistry,
        groups: GroupCoordinator,
        scheduler: CommitScheduler,
        timers: Timers,
        clock: Clock,
        metrics: Registry,
        producer_ids: ProducerIds,
        new_topic_id: Callable[[], UUID],
    ) -> None:
        limits = _limits(config)
        self._count(metrics)
        super().__init__(
            topic=TRANSACTION_STATE,
            partition_count=config.transaction_state_log_num_partitions,
            config=lambda: _state_topic_config(config),
            make_machine=lambda _: _CountingShard(
                limits,
                coordinator_epoch=leader_epoch,
                new_producer_id=producer_ids.take_now,
                monotonic_ms=clock.monotonic_ms,
                timed_out=self._timed_out,
            ),
            topics=topics,
            scheduler=scheduler,
            timers=timers,
            clock=clock,
            new_topic_id=new_topic_id,
            on_loaded=self._on_shard_loaded,
            on_dismissed=lambda runner: timers.cancel((_EXPIRY, runner)),
            on_effect=self.write_markers,
            make_buffer=KeepLatestBuffer,
        )
        # The key's highest value is under 25 days, which a monthly job would exceed. So that value means no limit.
        self._has_id_expiry = config.transactional_id_expiration_ms != INT_MAX
        self.is_enabled = config.transactions_enabled
        self.markers = MarkerWriter(topics=topics, groups=groups, timers=timers, clock=clock)
        self.writes = TransactionWrites(self)
        self._orphans = Orphans(
            load_each=self.load_each,
            block_producers=self.writes.block_producers,
            markers=self.markers,
            topics=topics,
            clock=clock,
            coordinator_epoch=leader_epoch,
        )
        if self.is_enabled:
            topics.before_use(self._orphans.end_in)
        self._groups = groups
        self.ends = STRATEGIES[scheduler.guarantee](self, scheduler)
        self.histories = ProducerHistories()
        self._tasks: set[asyncio.Task[None]] = set()

    def _count(self, metrics: Registry) -> None:
        self._committed = metrics.counter("exactlog_transactions_committed_total", "Transactions committed.")
        self._aborted = metrics.counter("exactlog_transactions_aborted_total", "Transactions aborted for any reason.")
        self._timed_out = metrics.counter(
            "exactlog_transactions_timed_out_total", "Transactions aborted because they timed out."
        )
        metrics.gauge(
            "exactlog_transactions_open",
            "Transactions that are open, or whose markers are being written.",
            read=lambda: sum(runner.machine.open_count for runner in self.runners()),
        )
        metrics.gauge(
            "exactlog_transactions_undecided",
            "Transactions that are open in a partition while their coordinator shard cannot be loaded.",
            read=lambda: self._orphans.undecided_count,
        )
        metrics.gauge(
            "exactlog_transactional_ids",
            "Transactional ids known to the coordinator.",
            read=lambda: sum(runner.machine.id_count for runner in self.runners()),
        )

    def descriptions(self) -> list[TransactionDescription]:
        """Describe the committed state of the open ids in the loaded shards, and of the ones that changed last."""
        entries = [entry for runner in self.runners() for entry in runner.machine.open_and_recent_entries()]
        return [describe_entry(entry) for entry in select_open_and_recent(entries)]

    def committed_offsets(self) -> tuple[int, ...]:
        """Return the shards' high watermarks, which change whenever their committed state does."""
        return tuple(runner.partition.high_watermark for runner in self.runners())

    def start(self) -> None:
        """Start loading all shards in the background."""
        if self.is_enabled and self.partition_of("") is not None:
            self._spawn(self._load_eagerly())

    async def _load_eagerly(self) -> None:
        loaded = await self.load_each()
        if not self._is_coordinating():  # The broker is stopping, and the next coordinator loads the shards.
            return
        for index, error in loaded.missing.items():
            _logger.error(
                "%s-%d is not loaded, so its transactions cannot complete or time out yet: %s",
                TRANSACTION_STATE,
                index,
                error.name,
            )

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = start_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    # --- requests -----------------------------------------------------------------------------------------------

    async def load(self, key: str) -> TransactionRunner | ErrorCode:
        """Like `Shards.load`, but return COORDINATOR_NOT_AVAILABLE if transactions are disabled."""
        return await super().load(key) if self.is_enabled else ErrorCode.COORDINATOR_NOT_AVAILABLE

    def add_for_write(self, writer: Writer, partitions: tuple[TopicPartition, ...], then: AddCallback) -> None:
        """Add partitions to the writer's transaction, or verify that they were added.

        Args:
            then: called once with NONE or an error, if possible before the registration is committed. The data that it
                appends then shares a round with the registration. It must wait for that commit before it responds.
        """
        request = AddPartitionsRequest(
            transactional_id=writer.transactional_id,
            producer_id=writer.producer_id,
            producer_epoch=writer.producer_epoch,
            partitions=partitions,
            verify_only=not writer.may_add,
            responds_before_commit=True,
            transaction_version=2 if writer.may_add else 1,
        )
        runner = self.find(writer.transactional_id)
        if runner is None:
            self._spawn(self._add_when_loaded(request, then))
            return
        when_committed = self.add_without_waiting(runner, request)
        if when_committed is None:
            _add(runner, request, then)
        else:
            then(NO_ERROR, when_committed)

    def add_without_waiting(self, runner: TransactionRunner, request: AddPartitionsRequest) -> WaitFunction | None:
        """Add or verify partitions, and return a function that waits for the commit of that.

        Return None if the request has an error or must wait. It then needs `TransactionShard.add_partitions`.
        """
        now_ms = self._clock.now_ms()
        records = runner.machine.add_without_waiting(request, now_ms=now_ms)
        if records:
            return runner.when_committed if runner.write(records, now_ms=now_ms) else None
        if records is None:
            return None
        return _succeed_immediately if runner.machine.is_settled(request.transactional_id) else runner.when_committed

    async def _add_when_loaded(self, request: AddPartitionsRequest, then: AddCallback) -> None:
        loaded: TransactionRunner | ErrorCode
        try:
            loaded = await self.load(request.transactional_id)
        except Exception:  # The waiting write and those queued after it need a result.
            _logger.exception("cannot load the coordinator of transactional id %s", request.transactional_id)
            loaded = ErrorCode.COORDINATOR_NOT_AVAILABLE
        if isinstance(loaded, ErrorCode):
            then(loaded, _fail_immediately)
        else:
            _add(loaded, request, then)

    def is_ongoing(self, transactional_id: str) -> bool:
        """Return whether the id has an open transaction that is not ending yet."""
        runner = self.find(transactional_id)
        entry = None if runner is None else runner.machine.entry(transactional_id)
        return entry is not None and entry.state is ONGOING

    def is_ending(self, transactional_id: str) -> bool:
        """Return whether the id's transaction is ending, so that a new write belongs to the next one."""
        runner = self.find(transactional_id)
        return runner is not None and runner.machine.is_ending(transactional_id)

    def explain_rejection(
        self, transactional_id: str, error: ErrorCode, *, may_add: bool, partition_count: int
    ) -> str | None:
        """Describe the limit or disk error for which a write was just rejected. None if it had another cause."""
        if error in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE):
            return self.write_error(transactional_id)
        runner = self.find(transactional_id)
        if runner is None or (error is ErrorCode.TRANSACTION_ABORTABLE and not may_add):  # It was never added.
            return None
        return runner.machine.exceeded_limit(transactional_id, error, partition_count=partition_count)

    def abort_orphans(self, blocked: Sequence[BlockedProducer], then: Callable[[BlockedProducer], None]) -> None:
        """Start aborting the blocked producers' orphans in the background."""
        if not self._is_resigned:  # After resigning, the next startup finds the orphans.
            self._spawn(self._orphans.abort_blocked(blocked, then))

    def uncommitted_writes(self, runner: TransactionRunner, request: EndRequest) -> list[WaitFunction]:
        """Return one wait function for each log that holds uncommitted writes of the transaction."""
        entry = runner.machine.entry(request.transactional_id)
        uncommitted: list[WaitFunction] = []
        if not runner.machine.is_settled(request.transactional_id):
            uncommitted.append(runner.when_committed)
        if entry is None:
            return uncommitted
        for topic, index in entry.partitions:
            partition = self._topics.open_partition(topic, index)
            if partition is not None and not partition.is_settled(entry.producer_id):
                uncommitted.append(partition.when_committed)
            if topic == CONSUMER_OFFSETS:
                group_runner = self._groups.find_index(index)
                if group_runner is not None and not group_runner.is_settled:
                    uncommitted.append(group_runner.when_committed)
        return uncommitted

    def fence(self, transactional_id: str) -> ErrorCode:
        """Fence the producer of a transactional id, as if a new instance had started. Return NONE or the error."""
        runner = self.find(transactional_id)
        entry = None if runner is None else runner.machine.entry(transactional_id)
        if runner is None or entry is None:
            return ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        if entry.state.is_prepared:
            return ErrorCode.CONCURRENT_TRANSACTIONS
        runner.decide(lambda shard, now_ms: shard.fence(transactional_id, now_ms=now_ms))
        return NO_ERROR

    # --- effects and background work ----------------------------------------------------------------------------

    def append_markers(self, effect: WriteMarkers) -> bool:
        """Try to append the markers of an outcome to an atomic round. See `MarkerWriter.append_all`."""
        is_appended = self.markers.append_all(effect)
        if is_appended:
            (self._committed if effect.is_commit else self._aborted).value += 1
        return is_appended

    def write_markers(self, effect: Effect, *, in_round_of: TransactionRunner | None = None) -> None:
        """Write the markers of an outcome, then complete the transaction. See `MarkerWriter.write_all`."""
        if not isinstance(effect, WriteMarkers):
            raise InvariantError(f"no handler for effect {effect!r}")
        self.markers.write_all(effect, partial(self._complete, effect, in_round_of), in_round_of=in_round_of)

    def _complete(self, effect: WriteMarkers, runner: TransactionRunner | None) -> None:
        """Complete a transaction whose markers are committed.

        If its shard is not loaded, the next load writes the markers again and completes it.
        """
        (self._committed if effect.is_commit else self._aborted).inc()
        if runner is None or not runner.is_usable:  # The shard may have been reloaded.
            runner = self.find(effect.transactional_id) if effect.transactional_id else None
        if runner is not None:
            runner.decide(lambda shard, now_ms: shard.markers_written(effect, now_ms=now_ms))

    def _on_shard_loaded(self, runner: TransactionRunner) -> None:
        runner.partition.is_leading = True  # A round must write an outcome before the markers that depend on it.
        self._orphans.recheck()
        if self._has_id_expiry:
            self._expire_regularly(runner)

    def _expire_regularly(self, runner: TransactionRunner) -> None:
        self._timers.set((_EXPIRY, runner), _EXPIRY_CHECK_MS, partial(self._expire, runner))

    def _expire(self, runner: TransactionRunner) -> None:
        if runner.is_usable:
            if not is_in_doubt(self._clock):
                runner.decide(lambda shard, _: shard.expire_ids(now_ms=deletion_time_ms(self._clock)))
            self._expire_regularly(runner)

    def resign(self) -> None:
        """Stop coordinating and fail all waiters.

        Decided records are still appended, because data that depends on them may already be in the next round.
        """
        self.markers.stop()
        for runner in self.runners():
            runner.append_decided()
        super().resign()
        self._orphans.recheck()


class _CountingShard(TransactionShard):
    """A shard that counts the transactions that it aborts on timeout."""

    def __init__(
        self,
        limits: TransactionLimits,
        *,
        coordinator_epoch: int,
        new_producer_id: Callable[[], ProducerId | None],
        monotonic_ms: Callable[[], int],
        timed_out: Counter,
    ) -> None:
        super().__init__(
            limits, coordinator_epoch=coordinator_epoch, new_producer_id=new_producer_id, monotonic_ms=monotonic_ms
        )
        self._timed_out_total = timed_out

    def time_out(self, key: Hashable, *, now_ms: int) -> Decision:
        decision = super().time_out(key, now_ms=now_ms)
        if isinstance(key, TimeoutCheck):
            self._timed_out_total.inc(len(decision.effects))
        return decision


def _add(runner: TransactionRunner, request: AddPartitionsRequest, then: AddCallback) -> None:
    waiter = _OneWaiter(then, runner.when_committed)
    runner.decide(lambda shard, now_ms: shard.add_partitions(request, waiter, now_ms=now_ms), request_waiter=waiter)


def _succeed_immediately(callback: WaitCallback) -> None:
    callback(NO_ERROR)


def _fail_immediately(callback: WaitCallback) -> None:
    callback(ErrorCode.NOT_COORDINATOR)


class _OneWaiter(Struct, eq=False):
    """Passes the result of adding partitions to a callback, at most once."""

    _then: AddCallback | None
    _when_committed: WaitFunction

    def respond(self, outcome: Outcome) -> None:
        error_code = outcome.error_code if isinstance(outcome, ErrorOutcome) else ErrorCode.UNKNOWN_SERVER_ERROR
        then, self._then = self._then, None
        if then is not None:
            then(error_code, self._when_committed)

    def fail(self, error_code: ErrorCode) -> None:
        self.respond(ErrorOutcome(error_code))


def _limits(config: BrokerConfig) -> TransactionLimits:
    return TransactionLimits(
        transaction_version=config.transaction_version,
        timeout_ms_min=config.min_timeout_ms,
        timeout_ms_max=config.transaction_max_timeout_ms,
        clamps_timeout=config.timeout_policy == "clamp",
        check_interval_ms=config.check_interval_ms,
        write_abort_markers=config.write_abort_markers,
        fence_on_timeout=config.fence_on_timeout,
        id_expiration_ms=config.transactional_id_expiration_ms,
        transactional_ids_max=config.transactional_ids_max,
        partitions_per_transaction_max=config.transaction_partitions_max,
    )


def _state_topic_config(config: BrokerConfig) -> TopicConfig:
    overrides = {
        "cleanup.policy": "compact",
        "compression.type": "uncompressed",
        "segment.bytes": str(config.offsets_topic_segment_bytes),
    }
    checked = validate_topic_config(overrides, defaults=config.topic_defaults)
    if isinstance(checked, InvalidConfig):
        raise InvariantError(str(checked))
    return checked
