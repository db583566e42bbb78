"""One run of a projection: shares the partitions with other workers, polls the log, and waits out outages.

The consumer group only spreads the work. Correctness rests on the target's claims, so a worker that has lost its
partitions without noticing does no harm. The group's offsets are committed only for monitoring.
"""

import asyncio
import logging
import random
import threading
import time
from contextlib import closing
from functools import partial
from typing import Final

from msgspec.structs import replace

from exactlog.client.groups import MemberSettings
from exactlog.client.handler_errors import Reaction, WorkerKind, reaction_to
from exactlog.client.ports import (
    LATEST,
    AuthenticationError,
    Client,
    GroupAssignment,
    IsolationLevel,
    LogTruncatedError,
)
from exactlog.concurrency.held_tasks import start_task
from exactlog.concurrency.stalls import StallWatch, stack_of
from exactlog.concurrency.tasks import all_of, stop_task
from exactlog.core.journal.errors import HeadLost
from exactlog.core.journal.projection_format import HEADER_KEY, decode_progress, partitions_of, position_key
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, FencedError, KafkaError, NotFoundError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.metrics import Gauge, Registry
from exactlog.journal.parts import Parts
from exactlog.journal.projections.definition import Definition
from exactlog.journal.projections.handler_names import forget_handlers, note_handler
from exactlog.journal.projections.log_changes import check_store, deleted, other_log, replay_impossible
from exactlog.journal.projections.partition_feed import FeedBuffers, PartitionFeed
from exactlog.journal.projections.partition_worker import PartitionWorker
from exactlog.journal.projections.target import Target
from exactlog.journal.projections.topic_target import TopicTarget
from exactlog.sql.errors import ContentionError, LockTimeoutError

_log = logging.getLogger(__name__)

MEMBER: Final = MemberSettings(session_timeout_ms=10_000, rebalance_timeout_ms=60_000, heartbeat_interval_ms=1_000)
_POLL_S: Final = 0.01
_POLL_S_MAX: Final = 0.2
_CHECK_S: Final = 1.0
"""The interval at which idle partitions are checked for a rebuild and a changed log, and offsets are committed."""
_PROBE_S: Final = 2.0
_WARNING_INTERVAL_S: Final = 30.0
_RECOVERY_S: Final = 2.0
"""A wait is logged as over after this long without a failure, because a turn can succeed in the middle of an outage."""
_BACKOFF_S: Final = Backoff(first=0.1, longest=5.0)


class Worker:
    """Runs a projection in this process.

    Args:
        parts: the shared components.
        client: a client of its own, because joining a group blocks a connection.
        definition: the projection.
        target: where it commits.
        registry: receives the gauges.
        is_followed: join the group and run forever. Otherwise apply all partitions up to their current ends.
        accepts_loss: continue after a change of the log that the first check of a partition finds, and after
            any append whose outcome was deleted.
    """

    def __init__(
        self,
        parts: Parts,
        client: Client,
        definition: Definition,
        target: Target,
        registry: Registry,
        *,
        is_followed: bool,
        accepts_loss: bool,
    ) -> None:
        self.stall = StallWatch()
        self._parts = parts
        self._client = client
        self._definition = definition
        self._target = target
        self._registry = registry
        self._is_followed = is_followed
        self._accepts_loss = accepts_loss
        self._group = ""
        self._member: GroupAssignment | None = None
        self._is_joined = False
        self._workers: dict[TopicPartition, PartitionWorker] = {}
        self._goals: dict[TopicPartition, int] | None = None  # where a run that does not follow ends
        self._checked: set[TopicPartition] = set()
        self._reported: dict[TopicPartition, Offset] = {}
        self._check_at = 0.0
        self._has_waited_for_topic = False
        self._was_out_of_range = False
        self._has_noted_handler = False
        self._turns = 0
        self._buffers = FeedBuffers()
        self._error: ExactlogError | None = None  # of the last turn
        self._failed_at = 0.0
        self._next_warning_at = 0.0  # 0 unless a wait has been logged
        self._lags: dict[TopicPartition, Gauge] = {}
        self._failing = registry.gauge(
            "exactlog_projection_failing", "1 during an outage and after a failure.", {"projection": definition.name}
        )

    @property
    def has_started(self) -> bool:
        """Whether the stored state has been opened."""
        return bool(self._group)

    def delay_of(self, partition: int, *, has_lag: bool) -> str | None:
        """Describe the outage, the other transaction or the stall that delays a partition. Return None without one."""
        worker = self._workers.get(TopicPartition(self._definition.topic, partition))
        if self._workers and worker is None:
            return None
        if isinstance(self._error, ContentionError):
            return f"waiting for {self._error}" if has_lag else None
        outage = None if worker is None else worker.outage
        if (error := self._error if outage is None else outage.error) is not None:
            reason = str(error).partition("\n")[0]  # the rest may quote a statement
            return f"waiting for an outage to end: {reason}"
        if has_lag and (stalled_s := self.stall.stalled_s()):
            return f"the worker has committed nothing for {stalled_s:.0f} s; its log says where it waits"
        return None

    async def run(self) -> None:
        """Apply events until the goals are reached or the task is cancelled."""
        watching = start_task(self._watch_broker())
        turns = self._run()
        describe_wait = partial(self._describe_wait, turns, threading.get_ident())
        try:
            with closing(turns), self.stall.watching(_log, f"projection {self._definition.name}", describe_wait):
                await turns
        except Exception:
            forget_handlers(self._definition.name)
            self._failing.set(1)
            raise
        finally:
            await stop_task(watching)
            for worker in self._workers.values():
                await worker.close()
            if self._member is not None:
                await self._member.leave()

    def _describe_wait(self, turns: object, loop_thread_id: int) -> str:
        """Describe a stall, from another thread. Other code may block the event loop, so its stack matters too."""
        calls = (worker.running_call() for worker in self._workers.copy().values())
        own_step = f"a step outside the handler{stack_of(turns)}\nIt runs on an event loop{stack_of(loop_thread_id)}"
        return next(filter(None, calls), own_step)

    async def _run(self) -> None:
        poll_s = _POLL_S
        pauses_s = _BACKOFF_S.pauses()
        failing_since: float | None = None
        has_worked = False
        while True:
            try:
                is_busy = await self._turn()
            except FencedError as error:
                _log.info("projection %s loads its positions again: %s", self._definition.name, error)
                await self._pause(_BACKOFF_S.first)
                continue
            except ExactlogError as error:
                if isinstance(error, LockTimeoutError):  # the wait continues, and a long pause would miss its turn
                    failing_since = None
                    pauses_s = _BACKOFF_S.pauses()
                failing_since = failing_since or time.monotonic()
                is_outage = reaction_to(error, WorkerKind.PROJECTION) is Reaction.WAIT
                is_misconfigured = isinstance(error, AuthenticationError) and not has_worked
                if not is_outage or is_misconfigured or self._gives_up(failing_since):
                    raise
                self._error = error
                self._report_wait(f"and will try again: {error}")
                await self._pause(next(pauses_s))
                continue
            self._error = None
            self._check_outages()
            self._turns += 1
            # A run that does not follow still has work here, behind an open transaction.
            if self._is_followed and not any(worker.has_backlog for worker in self._workers.values()):
                self.stall.note_progress()
            pauses_s = _BACKOFF_S.pauses()
            failing_since = None
            has_worked = True
            if self._is_done():
                return
            if not is_busy:
                await asyncio.sleep(poll_s)
            poll_s = _POLL_S if is_busy else min(_POLL_S_MAX, poll_s * 1.5)

    def _gives_up(self, failing_since: float) -> bool:
        waited_s = time.monotonic() - failing_since
        return not self._is_followed and waited_s >= self._parts.settings.no_progress_ms / 1000

    def _check_outages(self) -> None:
        """After a successful turn, report the longest wait of a partition, or else the end of all waits."""
        outages = [worker.outage for worker in self._workers.values() if worker.outage is not None]
        if not outages:
            self._end_wait()
            return
        longest = min(outages, key=lambda each: each.began_at)
        if self._gives_up(longest.began_at):
            raise longest.error
        self._report_wait(f"and will try again: {longest.error}")

    def _report_wait(self, explanation: str) -> None:
        """Record a failure, and warn once in each interval."""
        self.stall.note_report()
        self._failing.set(1)
        self._failed_at = time.monotonic()
        if self._failed_at >= self._next_warning_at:
            self._next_warning_at = self._failed_at + _WARNING_INTERVAL_S
            _log.warning("projection %s is waiting, %s", self._definition.name, explanation)

    def _end_wait(self) -> None:
        self._failing.set(0)
        if self._next_warning_at and time.monotonic() >= self._failed_at + _RECOVERY_S:
            self._next_warning_at = 0.0
            _log.info("projection %s no longer waits", self._definition.name)

    async def _watch_broker(self) -> None:
        """Report a broker outage early, because the client retries a request in silence until its deadline."""
        while True:
            turns = self._turns
            await asyncio.sleep(_CHECK_S)
            if turns != self._turns:
                continue
            try:  # a slow handler or a rebalance may also have delayed the turn
                async with asyncio.timeout(_PROBE_S):
                    await self._client.describe_cluster()
            except TimeoutError, ExactlogError:
                self.stall.note_report()
                if turns == self._turns:
                    self._report_wait("because the broker does not respond")

    async def _pause(self, seconds: float) -> None:
        for worker in self._workers.values():
            await worker.release()
        await asyncio.sleep(seconds * random.uniform(0.5, 1))  # noqa: S311  jitter

    def _is_done(self) -> bool:
        return self._goals is not None and all(
            self._workers[each].is_started and self._workers[each].offset >= goal for each, goal in self._goals.items()
        )

    def _must_rejoin(self) -> bool:
        return self._member is not None and self._member.is_stale.is_set()

    async def _turn(self) -> bool:
        """Give each partition one batch. Return False if none had anything to do."""
        name, topic = self._definition.name, self._definition.topic
        is_repeated, self._was_out_of_range = self._was_out_of_range, False
        self._group = self._group or await self._open()
        if isinstance(self._target, TopicTarget):
            await self._target.repeat_skipped_check()
        if not await self._parts.topics.exists(topic):
            await self._wait_for_topic()
            return False
        await self._assign()
        try:
            await self._note_handler()
            ends = await self._extend()
            results = [await worker.advance() for worker in self._workers.values() if not self._must_rejoin()]
        except HeadLost:
            await self._verify_claims()
            raise
        except OffsetOutOfRangeError as error:
            await self._verify_claims()
            if is_repeated:
                raise replay_impossible(name, topic, error.oldest) from error
            self._was_out_of_range = True  # the next turn checks the position and the store, to find the cause
            return True
        except (LogTruncatedError, NotFoundError, KafkaError) as error:
            if isinstance(error, LogTruncatedError) or error.kafka_error is ErrorCode.OFFSET_OUT_OF_RANGE:
                raise other_log(name, f"topic {topic}", error) from error
            if isinstance(error, NotFoundError):
                await self._parts.topics.verify(topic)  # the missing topic may also be one that it writes
            raise
        self._show_lag(ends)
        return any(results)

    async def _verify_claims(self) -> None:
        """Raise `Fenced` instead of a loss if another worker may have applied the records before they were deleted."""
        for worker in self._workers.values():
            await worker.verify_claim()

    async def _open(self) -> str:
        """Create or update the stored state, and return the workers' group."""
        definition = self._definition
        new = definition.new_header()
        if definition.starts_at_end and await self._parts.topics.exists(definition.topic):
            every = await self._partitions()
            ends = await self._ends(every, IsolationLevel.READ_COMMITTED)
            histories = await self._client.describe_histories(every)
            new = replace(new, starts=tuple(histories[each].begin(ends[each]) for each in every))
        elif isinstance(self._target, TopicTarget):
            await self._warn_if_new_on_a_copy()
        await self._target.open(new, partial(definition.updated_header, accepts_loss=self._accepts_loss))
        group = await self._target.group()
        if group is None:
            raise deleted(definition.name)
        return group

    async def _note_handler(self) -> None:
        if not self._has_noted_handler:
            first = TopicPartition(self._definition.topic, 0)
            topic_id = (await self._client.describe_histories([first]))[
                first
            ].topic_id  # a process may use several logs
            note_handler(self._definition.name, (self._group, topic_id), self._definition.handle)
            self._has_noted_handler = True

    async def _warn_if_new_on_a_copy(self) -> None:
        """Warn instead of failing, because a projection that never ran on the source needs the copied events."""
        topic = self._definition.topic
        if HEADER_KEY in await self._target.entries() or not await self._parts.topics.exists(topic):
            return
        for topic_partition in await self._partitions():
            if await self._parts.log.is_copy(topic_partition):
                _log.warning(
                    "projection %s starts at the first event of topic %s, which is a copy; if its handler has run on "
                    "the source, it repeats each write that has no idempotency key; to skip the copied events, use a "
                    'new name and start="latest"',
                    self._definition.name,
                    topic,
                )
                return

    async def _partitions(self) -> list[TopicPartition]:
        topic = self._definition.topic
        return [
            TopicPartition(topic, number)
            for number in range(await self._client.partition_count(topic, may_create=False))
        ]

    async def _wait_for_topic(self) -> None:
        name, topic = self._definition.name, self._definition.topic
        if not self._has_waited_for_topic:
            entries = await self._target.entries()
            stored = [decode_progress(entries.get(position_key(partition))) for partition in partitions_of(entries)]
            if any(progress and progress.position.end for progress in stored) and not self._accepts_loss:
                raise other_log(name, f"topic {topic}", "the topic no longer exists")
            _log.warning("projection %s has nothing to read, because topic %s does not exist yet", name, topic)
            self._has_waited_for_topic = True
        if not self._is_followed:
            self._goals = {}

    async def _assign(self) -> None:
        """Make `_workers` match this process's partitions."""
        topic = self._definition.topic
        if self._is_followed:
            self._member = self._member or self._client.group_assignment(self._group, topic, MEMBER)
            if self._is_joined and not self._must_rejoin():
                return
            self._is_joined = False
            assigned = set(await self._member.join())
            self._is_joined, self._check_at, self._reported = True, 0.0, {}
        elif self._goals is None:
            every = await self._partitions()
            self._goals = await self._ends(every, IsolationLevel.READ_UNCOMMITTED)
            assigned = set(every)
        else:
            return
        for lost in self._workers.keys() - assigned:
            await self._workers.pop(lost).close()
            self._lag(lost).set(0)
        for new in sorted(assigned - self._workers.keys()):
            new_feed = partial(
                PartitionFeed,
                self._parts,
                self._client,
                new,
                self._definition.selection,
                accepts_loss=self._accepts_loss,
                buffers=self._buffers,
            )
            self._workers[new] = PartitionWorker(self._definition, self._target, new, new_feed, self.stall)

    async def _extend(self) -> dict[TopicPartition, int]:
        """Claim the partitions, give a new range to those that have finished theirs, and return the stable ends."""
        workers, is_due = list(self._workers.values()), time.monotonic() >= self._check_at
        # All claims come first and concurrently, because one can wait for a transaction that another one aborts.
        await all_of(worker.claim(verifies=is_due) for worker in workers)
        ends = await self._ends(list(self._workers), IsolationLevel.READ_COMMITTED)
        self._show_lag(ends)
        ready = [
            worker.topic_partition
            for worker in workers
            if not worker.has_backlog
            and (is_due or not worker.is_started or ends[worker.topic_partition] != worker.offset)
        ]
        for each, history in (await self._client.describe_histories(ready)).items():
            accepts_loss = self._accepts_loss and each not in self._checked
            if not self._workers[each].is_started:
                self._workers[each].checked_progress(history, accepts_loss=accepts_loss)  # its errors come first
                await check_store(self._definition.name, self._parts.store, each, history)
            await self._workers[each].extend(history, ends[each], accepts_loss=accepts_loss)
            self._checked.add(each)
        if is_due:
            self._check_at = time.monotonic() + _CHECK_S
            await self._check_partition_count()
            await self._report_offsets()
        return ends

    async def _check_partition_count(self) -> None:
        """Raise `Repartitioned` if partitions were added, because one journal's events would then be in two."""
        topic = self._definition.topic
        count = await self._client.partition_count(topic, may_create=False)  # `describe_histories` has refreshed it
        await self._parts.log.check_partition_count(topic, count)

    async def _report_offsets(self) -> None:
        offsets = {each: Offset(worker.offset) for each, worker in self._workers.items()}
        if self._member is not None and offsets and offsets != self._reported and await self._member.commit(offsets):
            self._reported = offsets

    async def _ends(self, partitions: list[TopicPartition], isolation: IsolationLevel) -> dict[TopicPartition, int]:
        listed = (
            await self._client.list_offsets(dict.fromkeys(partitions, LATEST), isolation=isolation)
            if partitions
            else {}
        )
        return {each: found.offset or 0 for each, found in listed.items()}

    def _show_lag(self, ends: dict[TopicPartition, int]) -> None:
        for each, end in ends.items():
            self._lag(each).set(max(0, end - self._workers[each].offset))

    def _lag(self, topic_partition: TopicPartition) -> Gauge:
        if topic_partition not in self._lags:
            labels = {"projection": self._definition.name, "partition": str(topic_partition.partition)}
            text = "Offsets that this worker has yet to apply."
            self._lags[topic_partition] = self._registry.gauge("exactlog_projection_lag", text, labels)
        return self._lags[topic_partition]
