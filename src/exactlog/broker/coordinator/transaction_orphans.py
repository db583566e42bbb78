"""Aborts orphans: transactions that are open in a partition which the coordinator does not list for them.

A crash can keep a transaction's data but lose the record that added its partition. The producer then resends the data.
So an orphan is aborted with the next epoch before its partition becomes available, and the producer's entry moves to
that epoch. The resend is then fenced, instead of being acknowledged as a duplicate of aborted data.

If no loaded shard knows the producer and some shard cannot be loaded, the transaction is *undecided*. It stays open,
and the partition rejects that producer's writes, until a newly loaded shard resolves it.
"""

import asyncio
import logging
from asyncio.tasks import sleep
from collections.abc import Awaitable, Callable, Sequence
from enum import Enum, auto

from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.shards import LoadedShards
from exactlog.broker.coordinator.transaction_markers import MarkerWriter
from exactlog.broker.coordinator.transaction_writes import BlockedProducer
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.clock import Clock
from exactlog.core.model.decisions import Outcome
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.transaction.entry import EPOCH_MAX, TransactionEntry
from exactlog.core.transaction.requests import ErrorOutcome
from exactlog.core.transaction.shard import TransactionShard
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog
from exactlog.storage.partition.waiters import await_callback

_logger = logging.getLogger(__name__)

type _Runner = ShardRunner[TransactionShard]
type _Shards = LoadedShards[TransactionShard]

_BACKOFF_S = Backoff(first=0.1, longest=10.0)


class _Status(Enum):
    """Whether a coordinator is responsible for a transaction that is open in a partition."""

    COORDINATED = auto()
    """Its coordinator will write a marker to the partition."""
    ORPHANED = auto()
    """No coordinator will."""
    UNDECIDED = auto()
    """The shard that might know it cannot be loaded."""


class Orphans:
    """Finds and aborts the orphans of one broker. Used only on the event loop.

    Args:
        load_each: loads as many coordinator shards as possible.
        block_producers: rejects the producers' writes to the partitions until `abort_blocked` has resolved them.
    """

    def __init__(
        self,
        *,
        load_each: Callable[[], Awaitable[_Shards]],
        block_producers: Callable[[Sequence[BlockedProducer]], None],
        markers: MarkerWriter,
        topics: TopicRegistry,
        clock: Clock,
        coordinator_epoch: int,
    ) -> None:
        self._load_each = load_each
        self._block_producers = block_producers
        self._markers = markers
        self._topics = topics
        self._clock = clock
        self._coordinator_epoch = coordinator_epoch
        self._undecided: set[tuple[TopicPartition, ProducerId]] = set()
        self._shard_loaded = asyncio.Event()

    @property
    def undecided_count(self) -> int:
        """The number of undecided transactions, counted once for each partition."""
        return len(self._undecided)

    def recheck(self) -> None:
        """Re-examine the undecided transactions, because a shard has loaded or the coordinator has stopped."""
        loaded, self._shard_loaded = self._shard_loaded, asyncio.Event()
        loaded.set()

    async def end_in(self, partition: PartitionLog) -> None:
        """Abort the orphans in a partition that is being opened, retrying on storage errors until they are gone.

        If one remained, a resend would be acknowledged as a duplicate and the next transaction would absorb the orphan.
        """
        key = partition.topic_partition
        if key.topic == TRANSACTION_STATE:
            return
        skipped: set[ProducerId] = set()
        while open_here := [each for each in partition.open_transactions() if each.producer_id not in skipped]:
            shards = await self._wait_for_shards()
            statuses = [(each, _classify(shards, each, key)) for each in open_here]
            undecided = [each for each, status in statuses if status is _Status.UNDECIDED]
            if undecided:
                self._leave_undecided(partition, undecided, shards)
                skipped.update(each.producer_id for each in undecided)
            orphaned = [each for each, status in statuses if status is _Status.ORPHANED]
            for producer in orphaned:
                if not await self._end(partition, producer, shards.runners):
                    skipped.add(producer.producer_id)
            await await_callback(partition.when_committed)
            if not orphaned or partition.failure is not None or self._topics.by_name(key.topic) is None:
                return
            if partition.open_transactions():
                await sleep(_BACKOFF_S.first)

    def _leave_undecided(self, partition: PartitionLog, producers: Sequence[ProducerEntry], shards: _Shards) -> None:
        missing = [f"{TRANSACTION_STATE}-{index} ({error.name})" for index, error in shards.missing.items()]
        _logger.warning(
            "%s: %d open transactions are undecided and read_committed consumers are blocked at offset %d, because "
            "the transaction coordinator cannot load %s",
            partition.topic_partition,
            len(producers),
            partition.last_stable_offset,
            ", ".join(missing),
        )
        self._undecided.update((partition.topic_partition, producer.producer_id) for producer in producers)
        self._block_producers([(partition, producer.producer_id) for producer in producers])

    async def _end(self, partition: PartitionLog, producer: ProducerEntry, runners: Sequence[_Runner]) -> bool:
        """Try to abort one orphan. Return False if a retry cannot succeed."""
        if not partition.has_open_transaction(producer.producer_id, producer.producer_epoch):
            return True  # Its coordinator ended it in the meantime.
        _warn_of_abort(partition.topic_partition, producer)
        owner = _find_owner(runners, producer.producer_id)
        if owner is None or owner[1].producer_epoch != producer.producer_epoch:
            return self._append_marker(partition, producer)
        await self._abort_with_entry(owner[0], partition, producer)
        return True

    async def abort_blocked(self, blocked: Sequence[BlockedProducer], then: Callable[[BlockedProducer], None]) -> None:
        """Abort the blocked producers' orphans, and call `then` for each producer that can be unblocked.

        Storage errors and undecided transactions are retried until they are resolved or the broker stops.
        """
        left = blocked
        pauses_s = _BACKOFF_S.pauses()
        while left:
            shard_loaded = self._shard_loaded
            shards = await self._load_each()
            if ErrorCode.NOT_COORDINATOR in shards.missing.values():
                return
            statuses = [(each, await self._abort_blocked_in(*each, shards)) for each in left]
            for each, status in statuses:
                if status is not _Status.UNDECIDED:
                    self._undecided.discard((each[0].topic_partition, each[1]))
                if status is _Status.COORDINATED:
                    then(each)
            left = [each for each, status in statuses if status is not _Status.COORDINATED]
            if any(status is _Status.ORPHANED for _, status in statuses):
                await sleep(next(pauses_s))
            elif left:
                await shard_loaded.wait()

    async def _abort_blocked_in(self, partition: PartitionLog, producer_id: ProducerId, shards: _Shards) -> _Status:
        """Try to abort one orphan and return the new status. COORDINATED also means that nothing is open any more."""
        key = partition.topic_partition
        await await_callback(partition.when_committed)
        producer = _open_transaction(partition, producer_id)
        # If an orphan remains, the next opening finds it.
        if producer is None or not (shards.runners or shards.missing):
            return _Status.COORDINATED
        status = _classify(shards, producer, key)
        if status is _Status.UNDECIDED:
            return status
        owner = _find_owner(shards.runners, producer_id)
        runner = shards.runners[0] if owner is None else owner[0]
        if status is _Status.COORDINATED:
            is_certain = await await_callback(runner.when_committed) is ErrorCode.NONE
            return _Status.COORDINATED if is_certain else _Status.ORPHANED
        _warn_of_abort(key, producer)
        if await _request_abort(runner, producer, key) is not ErrorCode.NONE:
            return _Status.ORPHANED
        await await_callback(partition.when_committed)
        left = _open_transaction(partition, producer_id)
        return _Status.COORDINATED if left is None else _classify(shards, left, key)

    async def _wait_for_shards(self) -> _Shards:
        while True:
            shards = await self._load_each()
            if ErrorCode.COORDINATOR_LOAD_IN_PROGRESS not in shards.missing.values():
                return shards

    def _append_marker(self, partition: PartitionLog, producer: ProducerEntry) -> bool:
        """Abort an orphan whose producer id and epoch no entry has. Return False if the marker is rejected."""
        outcome = partition.append_marker(
            TransactionMarker(is_commit=False, coordinator_epoch=self._coordinator_epoch),
            producer_id=producer.producer_id,
            producer_epoch=ProducerEpoch(min(producer.producer_epoch + 1, EPOCH_MAX)),
            transaction_version=1,
            now_ms=self._clock.now_ms(),
        )
        if isinstance(outcome, AppendRejected):
            _logger.error("%s: cannot abort an orphaned transaction: %s", partition.topic_partition, outcome.message)
            return False
        return True

    async def _abort_with_entry(self, runner: _Runner, partition: PartitionLog, producer: ProducerEntry) -> None:
        """Abort through the coordinator, which bumps the epoch and writes markers to all of the entry's partitions."""

        def is_ended() -> bool:
            return not partition.has_open_transaction(producer.producer_id, producer.producer_epoch)

        waiting = start_task(self._markers.end_while_opening(partition, producer.producer_id, is_ended))
        await sleep(0)  # Let the task register the partition before the marker is written.
        error = await _request_abort(runner, producer, partition.topic_partition)
        if error is ErrorCode.NONE:
            await waiting
        else:  # For example, a new producer id is still being allocated.
            waiting.cancel()
            _logger.error("%s: cannot abort an orphaned transaction yet: %s", partition.topic_partition, error.name)


class _Waiter:
    """Passes the result of an abort to a callback."""

    def __init__(self, on_result: Callable[[ErrorCode], None]) -> None:
        self._on_result = on_result

    def respond(self, outcome: Outcome) -> None:
        self._on_result(outcome.error_code if isinstance(outcome, ErrorOutcome) else ErrorCode.UNKNOWN_SERVER_ERROR)

    def fail(self, error_code: ErrorCode) -> None:
        self._on_result(error_code)


def _classify(shards: _Shards, producer: ProducerEntry, partition: TopicPartition) -> _Status:
    """Return the status of a transaction that is open in a partition. At most one shard knows a producer."""
    owner = _find_owner(shards.runners, producer.producer_id)
    if owner is None:
        return _Status.UNDECIDED if shards.missing else _Status.ORPHANED
    return _Status.COORDINATED if owner[1].ends(partition, producer.producer_epoch) else _Status.ORPHANED


def _open_transaction(partition: PartitionLog, producer_id: ProducerId) -> ProducerEntry | None:
    """Return the producer's committed entry if it has an open transaction and the partition is online."""
    producer = partition.committed.producers.get(producer_id)
    if producer is None or producer.txn_start_offset is None or partition.failure is not None:
        return None
    return producer


def _warn_of_abort(partition: TopicPartition, producer: ProducerEntry) -> None:
    _logger.warning(
        "%s: aborting the transaction of producer %d at offset %d, because the coordinator has no record of it",
        partition,
        producer.producer_id,
        producer.txn_start_offset,
    )


def _find_owner(runners: Sequence[_Runner], producer_id: ProducerId) -> tuple[_Runner, TransactionEntry] | None:
    for runner in runners:
        entry = runner.machine.find_by_producer(producer_id)
        if entry is not None:
            return runner, entry
    return None


async def _request_abort(runner: _Runner, producer: ProducerEntry, partition: TopicPartition) -> ErrorCode:
    """Ask the coordinator to abort an orphan, and return the result once it is committed."""
    producer_id, producer_epoch = producer.producer_id, producer.producer_epoch

    def abort(on_result: Callable[[ErrorCode], None]) -> None:
        waiter = _Waiter(on_result)
        runner.decide(
            lambda shard, now_ms: shard.abort_orphan(producer_id, producer_epoch, partition, waiter, now_ms=now_ms),
            request_waiter=waiter,
        )

    return await await_callback(abort)
