"""Writes the markers that end transactions into all their partitions, and goes on until they are there.

The markers of a transaction are appended in one turn, so they share a round: those of user partitions by the partition,
those of `__consumer_offsets` by the shard of the groups, whose offsets count from then on. A partition that is gone, or
that knows better (a newer epoch or coordinator), counts as done; what the disk refuses is tried again.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from msgspec import Struct

from exactlog.broker.coordinator.groups import GroupCoordinator
from exactlog.broker.coordinator.groups import Runner as GroupRunner
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.transaction_fault_points import (
    END_AFTER_PREPARE,
    END_BEFORE_COMPLETE,
    MARKER_AFTER_ALL,
    MARKER_AFTER_SOME,
    MARKER_BEFORE,
)
from exactlog.broker.timers import Timers
from exactlog.broker.topics.partition_lookup import find_partition, open_partitions
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.model.clock import Clock
from exactlog.core.model.decisions import ProducerIdentity
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import ProducerId, TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS, INTERNAL_TOPICS
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.transaction.requests import WriteMarkers
from exactlog.core.transaction.shard import TransactionShard
from exactlog.core.transaction.states import PREPARE_ABORT, PREPARE_COMMIT
from exactlog.storage.partition.partition_log import AppendRefused, PartitionLog
from exactlog.storage.partition.waiters import until_settled

_logger = logging.getLogger(__name__)

RETRY_MS: Final = 1_000
"""After which markers that could not be written are tried again: a disk that is full stays so for a while."""

_DELETED: Final = frozenset({ErrorCode.UNKNOWN_TOPIC_OR_PARTITION})
_FENCED: Final = frozenset({ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.TRANSACTION_COORDINATOR_FENCED})
_NOT_READY: Final = frozenset({ErrorCode.LEADER_NOT_AVAILABLE, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS})
"""The partition has to be opened first, or its shard to be loaded."""

_PREPARED: Final = {True: PREPARE_COMMIT, False: PREPARE_ABORT}

_Target = PartitionLog | GroupRunner | ErrorCode
"""Where markers for a partition go, or why they cannot."""

_Key = tuple[str | tuple[TopicPartition, ...], ProducerIdentity, bool]


class _Job(Struct, eq=False):
    """The markers of one transaction on their way; what is not told here: `MarkerWriter.carry_out`.

    Attributes:
        key: what no two have in common. Of what nobody's transactional id lists, a partition at a time is aborted.
        partitions: those that have no marker yet.
        attempt: which try it is to write them; what an earlier one still comes to is nobody's.
        missing: how many partitions it waits for, and one more while they are being appended.
        failed: the partitions that could not take theirs in this try.
    """

    effect: WriteMarkers
    then: Callable[[], None]
    in_round_of: ShardRunner[TransactionShard] | None
    completes_on_append: bool
    identity: ProducerIdentity
    key: _Key
    partitions: tuple[TopicPartition, ...]
    attempt: int = 1
    missing: int = 0
    failed: dict[TopicPartition, ErrorCode] = {}

    def __str__(self) -> str:
        outcome = "commit" if self.effect.is_commit else "abort"
        return f"the {outcome} of transaction {self.effect.transactional_id or self.effect.producer_id}"

    async def wait_for_outcome(self) -> None:
        """Waits until it is known what becomes of the round that the outcome is in."""
        if self.in_round_of is not None:
            await until_settled(self.in_round_of.when_committed)

    @property
    def has_outcome(self) -> bool:
        """Whether the outcome, whose round has ended, is committed."""
        runner, effect = self.in_round_of, self.effect
        if runner is None:
            return True
        entry = runner.machine.entry(effect.transactional_id) if runner.is_usable else None
        if entry is None or entry.state is not _PREPARED[effect.is_commit]:
            return False
        return (entry.producer_id, entry.producer_epoch) == (effect.producer_id, effect.producer_epoch)


class _Opening:
    """A partition that is being opened and has transactions to end before anybody else comes by it."""

    __slots__ = ("changed", "partition", "refused")

    def __init__(self, partition: PartitionLog) -> None:
        self.partition = partition
        self.changed = asyncio.Event()
        self.refused: set[ProducerId] = set()
        """Whose markers it takes not."""


class MarkerWriter:
    """Writes markers into the partitions of one broker. It belongs to the event loop."""

    def __init__(self, *, topics: TopicRegistry, groups: GroupCoordinator, timers: Timers, clock: Clock) -> None:
        self._topics = topics
        self._groups = groups
        self._timers = timers
        self._clock = clock
        self._jobs: dict[_Key, _Job] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._opening: dict[TopicPartition, _Opening] = {}
        self._is_stopped = False

    # --- one marker ---------------------------------------------------------------------------------------------

    async def make_ready(self, partitions: Sequence[TopicPartition]) -> None:
        """Opens those of the partitions that are not open yet, as far as that goes."""
        closed = [key for key in partitions if self._find(key) is ErrorCode.LEADER_NOT_AVAILABLE]
        if closed:
            await open_partitions(self._topics, closed)
        for key in partitions:
            if self._find(key) is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
                await self._groups.load_index(key.partition)

    def append(
        self,
        topic_partition: TopicPartition,
        marker: TransactionMarker,
        identity: ProducerIdentity,
        *,
        transaction_version: int,
        then: Callable[[ErrorCode], None],
    ) -> None:
        """Appends a marker to a partition that is open; tells once it is committed, or why it never will be."""
        target = self._find(topic_partition)
        log = self._append_to(target, marker, identity, transaction_version=transaction_version, refused=then)
        if log is not None:
            log.when_committed(then)

    def _find(self, topic_partition: TopicPartition) -> _Target:
        """Where markers for a partition go; or why they cannot: not now (`_NOT_READY`), or never."""
        if self._opening and (opening := self._opening.get(topic_partition)) is not None:
            return opening.partition
        topic, index = topic_partition
        if topic in INTERNAL_TOPICS:
            return self._find_shard(topic, index)
        return find_partition(self._topics, topic, index)

    def _find_shard(self, topic: str, index: int) -> GroupRunner | ErrorCode:
        found = self._topics.by_name(topic)
        if topic != CONSUMER_OFFSETS or found is None or not 0 <= index < found.partition_count:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION  # to the other only the coordinator of transactions writes
        runner = self._groups.find_index(index)
        return ErrorCode.COORDINATOR_LOAD_IN_PROGRESS if runner is None else runner

    def _append_to(
        self,
        target: _Target,
        marker: TransactionMarker,
        identity: ProducerIdentity,
        *,
        transaction_version: int,
        refused: Callable[[ErrorCode], None],
    ) -> PartitionLog | GroupRunner | None:
        """Appends a marker; gives where it is on its way, or tells once why it never will be there."""
        if not isinstance(target, PartitionLog):
            if isinstance(target, ErrorCode):
                refused(target)
                return None
            is_taken = target.write_marker(marker, identity, transaction_version=transaction_version, refused=refused)
            return target if is_taken else None
        outcome = target.append_marker(
            marker,
            producer_id=identity.producer_id,
            producer_epoch=identity.producer_epoch,
            transaction_version=transaction_version,
            now_ms=self._clock.now_ms(),
        )
        if self._opening and (opening := self._opening.get(target.topic_partition)) is not None:
            opening.changed.set()
            if isinstance(outcome, AppendRefused):
                opening.refused.add(identity.producer_id)
        if isinstance(outcome, AppendRefused):
            refusal = outcome.error_code
            target.when_committed(lambda error: refused(refusal if error is NO_ERROR else error))
            return None
        return target

    async def end_while_opening(
        self, partition: PartitionLog, producer_id: ProducerId, is_ended: Callable[[], bool]
    ) -> None:
        """Waits until a producer's marker has come to a partition that is being opened, and that nobody else comes by.

        Args:
            is_ended: looks whether a marker that was appended is the one that is waited for. One that the partition
                refuses will never be.
        """
        opening = self._opening[partition.topic_partition] = _Opening(partition)
        try:
            while not (is_ended() or producer_id in opening.refused or self._is_stopped):
                await opening.changed.wait()
                opening.changed.clear()
        finally:
            del self._opening[partition.topic_partition]

    # --- all of a transaction -----------------------------------------------------------------------------------

    def write_all(
        self,
        effect: WriteMarkers,
        then: Callable[[], None],
        *,
        in_round_of: ShardRunner[TransactionShard] | None = None,
        completes_on_append: bool = False,
    ) -> None:
        """Writes all markers of an outcome, and calls `then` when they are committed.

        What is on its way already is not begun again; whoever asked last is told.

        Args:
            in_round_of: whose outcome goes into the next round with them. Those that cannot be in it come after it,
                if the outcome is committed; else never. None: it is committed.
            completes_on_append: calls `then` as soon as they are appended, if that can be now. For an outcome that goes
                into the next round with them, where a round is whole or absent.
        """
        identity = ProducerIdentity(effect.producer_id, effect.producer_epoch)
        key = (effect.transactional_id or effect.partitions, identity, effect.is_commit)
        present = self._jobs.get(key)
        if present is not None:
            if in_round_of is None and present.in_round_of is None:
                present.then = then
                return
            present.attempt += 1  # its outcome was not committed, or its shard is gone: it would be given up
            self._timers.cancel((self, key))
        job = self._jobs[key] = _Job(effect, then, in_round_of, completes_on_append, identity, key, effect.partitions)
        self._try(job)

    def stop(self) -> None:
        """Writes no further markers; the next start finds what is left to do."""
        self._is_stopped = True
        self._jobs.clear()
        for opening in self._opening.values():
            opening.changed.set()

    def _try(self, job: _Job) -> None:
        """Appends markers, once their partitions are open; whatever breaks is tried again."""
        job.missing = 1 + len(job.partitions)
        targets = list(map(self._find, job.partitions))
        if _NOT_READY.isdisjoint(targets):
            self._append_all(job, targets)
            return

        job.completes_on_append = False

        async def append_when_ready() -> None:
            try:
                await self.make_ready(job.partitions)
            except Exception:
                _logger.exception("the partitions of %s cannot be opened", job)
            await job.wait_for_outcome()
            if self._is_due(job):
                self._append_all(job, list(map(self._find, job.partitions)))

        task = asyncio.ensure_future(append_when_ready())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _is_due(self, job: _Job) -> bool:
        """Whether its markers are still to be written; one whose outcome was not committed is given up here."""
        if self._is_stopped or self._jobs.get(job.key) is not job:
            return False
        if not job.has_outcome:
            _logger.warning("%s was not committed: its markers are not written", job)
            del self._jobs[job.key]
            return False
        return True

    def _append_all(self, job: _Job, targets: Sequence[_Target]) -> None:
        effect, attempt = job.effect, job.attempt
        marker = TransactionMarker(is_commit=effect.is_commit, coordinator_epoch=effect.coordinator_epoch)
        identity, version = job.identity, effect.transaction_version
        appended: list[tuple[PartitionLog | GroupRunner, Callable[[ErrorCode], None]]] = []
        try:
            END_AFTER_PREPARE.reach()
            for partition, target in zip(job.partitions, targets, strict=True):
                if appended:
                    MARKER_AFTER_SOME.reach()
                MARKER_BEFORE.reach()
                on_done = partial(self._on_marker_done, job, attempt, partition)
                log = self._append_to(target, marker, identity, transaction_version=version, refused=on_done)
                if log is not None:
                    appended.append((log, on_done))
            MARKER_AFTER_ALL.reach()
        except Exception:  # of what is appended by now nobody is told; a second marker does no harm
            _logger.exception("the markers of %s could not be appended", job)
            self._retry_later(job, job.partitions)
            return
        if job.completes_on_append and not job.failed and job.missing == 1 + len(appended):
            self._end(job)  # they are committed with the outcome: nobody need wait for them
            return
        for log, then in appended:
            log.when_committed(then)
        job.missing -= 1
        if not job.missing:
            self._finish_attempt(job)

    def _on_marker_done(self, job: _Job, attempt: int, partition: TopicPartition, error: ErrorCode) -> None:
        """A marker is committed, or never will be."""
        if attempt != job.attempt:
            return
        if error in _FENCED:
            _logger.warning("%s takes no marker for %s: %s", partition, job, error.name)
        elif error is not NO_ERROR and error not in _DELETED:
            job.failed[partition] = error
        job.missing -= 1
        if not job.missing:
            self._finish_attempt(job)

    def _finish_attempt(self, job: _Job) -> None:
        """What came of all markers of this try is known."""
        if self._is_stopped:
            return
        failed = tuple(job.failed)
        if not failed:
            self._end(job)
            return
        if job.attempt == 1:
            _logger.error("%s takes no marker for %s yet: %s", failed[0], job, job.failed[failed[0]].name)
        self._retry_later(job, failed)

    def _end(self, job: _Job) -> None:
        try:
            END_BEFORE_COMPLETE.reach()
            del self._jobs[job.key]
            job.then()
        except Exception:  # what ended the wait must go on: it is a round of others as well
            _logger.exception("the end of %s could not be noted", job)
            if job.key in self._jobs:
                self._retry_later(job, job.partitions)

    def _retry_later(self, job: _Job, partitions: tuple[TopicPartition, ...]) -> None:
        def retry() -> None:
            if self._is_due(job):
                self._try(job)

        job.attempt += 1
        job.partitions = partitions
        job.failed = {}
        job.completes_on_append = False
        self._timers.set((self, job.key), RETRY_MS, retry)
