"""Applies one partition's events in batches, and finds, retries and reports an event that fails."""

import logging
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from types import CoroutineType
from typing import Final, NamedTuple

from msgspec.structs import replace

from exactlog.client.handler_errors import Reaction, WorkerKind, reaction_to
from exactlog.concurrency.stalls import StallWatch, stack_of
from exactlog.core.journal.erasure import Erased
from exactlog.core.journal.errors import Fenced, ProjectionFailed, Retriable
from exactlog.core.journal.projection_format import (
    HEADER_KEY,
    REPEATED_CONFLICTS,
    FailedEvent,
    Progress,
    decode_header,
    progress_of,
)
from exactlog.core.log.positions import ChangeKind, PartitionHistory, check_position
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.projections.conflicts import Conflicts
from exactlog.journal.projections.definition import Definition
from exactlog.journal.projections.log_changes import (
    classes_skipped,
    deleted,
    gap_reason,
    other_log,
    records_lost,
    skipped_reason,
)
from exactlog.journal.projections.partition_feed import PartitionFeed
from exactlog.journal.projections.target import Call, Claim, Target
from exactlog.journal.scans.event_feed import Step
from exactlog.sql.errors import ContentionError, LockTimeoutError, RejectedError, SerializationError
from exactlog.sql.failures import REPEATS_MAX
from exactlog.sql.outside_reads import StaleReadError

_log = logging.getLogger(__name__)

_BATCH_STEPS_MAX: Final = 1_000
_BATCH_S: Final = 0.2
"""A batch ends after the event that exceeds this time, so that slow handlers do not hold the database's locks."""
_BACKOFF_S: Final = Backoff(first=0.1, longest=30.0)
_OUTAGE_BACKOFF_S: Final = Backoff(first=0.1, longest=5.0)


class Outage(NamedTuple):
    """The wait of a partition whose next event has met an error in `wait_on`."""

    error: Retriable
    began_at: float
    calls: int


class _Batch:
    """One attempt to apply the first steps of a feed.

    Attributes:
        done: the number of steps whose handler has returned.
        needs_commit: whether the last of them had to commit before the next call.
        current: the step whose handler is running or has raised.
        caller: the coroutine of the last async call, or else the id of the handler's thread.
    """

    def __init__(self, definition: Definition, feed: PartitionFeed, steps: Sequence[Step]) -> None:
        self.done = 0
        self.needs_commit = False
        self.current: Step | None = None
        self.caller: object = None
        self._definition = definition
        self._feed = feed
        self._steps = steps

    def apply(self, call: Call) -> Progress:
        with self._definition.handler_block():
            return self._apply(call)

    def _apply(self, call: Call) -> Progress:
        handle, forget = partial(self._call, self._definition.handle), partial(self._call, self._definition.forget)
        thread_id = threading.get_ident()
        self.done = 0  # the target may repeat a batch that it has rolled back
        deadline = time.monotonic() + _BATCH_S
        for step in self._steps:
            event = step.event
            self.current, self.caller = step, thread_id
            assert event is not None or step.error is None, "an unreadable event is never in a batch"
            try:
                self.needs_commit = event is not None and call(
                    forget if type(event.record.event) is Erased else handle, event
                )
            except StaleReadError:
                break
            self.done += 1
            if self.needs_commit or time.monotonic() > deadline:
                break
        self.current = None
        return self._feed.progress_after(self.done)

    def _call(self, handler: Callable[..., object], event: object, db: object) -> object:
        result = handler(event, db)
        if type(result) is CoroutineType:
            self.caller = result
        return result


class PartitionWorker:
    """Advances one partition while this process has it.

    Attributes:
        offset: the stored offset, when it was last loaded or committed.
        outage: what the next event waits for, if anything. Other partitions continue meanwhile.
    """

    def __init__(
        self,
        definition: Definition,
        target: Target,
        topic_partition: TopicPartition,
        new_feed: Callable[[Progress], PartitionFeed],
        stall: StallWatch,
    ) -> None:
        self.topic_partition = topic_partition
        self.offset = 0
        self.outage: Outage | None = None
        self._definition = definition
        self._target = target
        self._new_feed = new_feed
        self._stall = stall
        self._batch: _Batch | None = None  # while it is applied
        self._claim: Claim | None = None
        self._feed: PartitionFeed | None = None
        self._progress: Progress | None = None  # the stored progress at which the feed stands
        self._first_progress: Progress | None = None  # from the header, while the partition has none
        self._steps_max = _BATCH_STEPS_MAX
        self._repeats = 0
        self._retry_at = 0.0
        self._conflicts = Conflicts(self._definition.name)

    @property
    def has_backlog(self) -> bool:
        """Whether a part of the current range is not committed yet."""
        return self._feed is not None and self.offset < self._feed.end

    @property
    def is_started(self) -> bool:
        """Whether the stored position has been checked against the log."""
        return self._feed is not None

    def running_call(self) -> str | None:
        """Describe the handler's running call with its stack, or return None. Any thread may call it."""
        if (batch := self._batch) is None or (step := batch.current) is None:
            return None
        return f"the handler's call for {self._describe(step)}{stack_of(batch.caller)}"

    async def claim(self, *, verifies: bool) -> None:
        """Load the stored progress, unless the claim is still held. With `verifies`, ask the target whether it is."""
        if self._claim is not None and verifies and not await self._claim.is_current():
            await self.release()
        if self._claim is None:
            self._claim = await self._target.claim(self.topic_partition.partition)
            if self._claim.progress != self._progress:  # otherwise keep the feed, whose journal states are costly
                await self._drop_feed()
            self._note_progress()
            if self._progress is None:
                self._first_progress = progress_of(await self._entries(), self.topic_partition.partition)

    async def verify_claim(self) -> None:
        """Raise `Fenced` if another worker has taken the partition since it was claimed."""
        if self._claim is not None and not await self._claim.is_current():
            raise Fenced(f"another worker has moved the position of projection {self._definition.name}")

    async def _entries(self) -> dict[str, str]:
        entries = await self._target.entries()
        if HEADER_KEY not in entries:
            raise deleted(self._definition.name)
        return entries

    async def release(self) -> None:
        """Give up the claim. The next one shows the outcome of the last commit."""
        claim, self._claim = self._claim, None
        if claim is not None:
            await claim.release()

    async def close(self) -> None:
        """Give up the claim and stop reading."""
        await self.release()
        await self._drop_feed()

    def checked_progress(self, history: PartitionHistory, *, accepts_loss: bool) -> tuple[Progress, list[str]]:
        """Return the progress to continue from, and the accepted losses. Raises the errors of `Projection.run`."""
        progress = self._progress or self._first_progress or Progress(history.begin(0))
        losses = []
        while (change := check_position(progress.position, history, needs_every_record=True)) is not None:
            if not accepts_loss:
                error = other_log if change.kind.is_other_log else records_lost
                raise error(self._definition.name, self.topic_partition, change.reason)
            losses.append(change.reason)
            is_same_offset = change.resume.offset == progress.position.offset and change.kind is ChangeKind.RESTORED
            seq_nr = progress.seq_nr if is_same_offset and _has_record(history, progress) else 0
            progress = replace(progress, position=change.resume, seq_nr=seq_nr, stopped_at=None)
        if lacking := self._definition.selection.handled.intersection(progress.skipped):
            if not accepts_loss:
                raise classes_skipped(self._definition.name, self.topic_partition, lacking)
            losses.append(skipped_reason(lacking))
            progress = replace(progress, skipped=tuple(name for name in progress.skipped if name not in lacking))
        if accepts_loss and progress.gap is not None:
            losses.append(gap_reason(progress.gap))
            progress = replace(progress, gap=None)
        return progress, losses

    async def extend(self, history: PartitionHistory, end: int, *, accepts_loss: bool) -> None:
        """Check the position against the log, and continue up to `end`. Raises the errors of `checked_progress`."""
        progress, losses = self.checked_progress(history, accepts_loss=accepts_loss)
        for reason in losses:
            _log.warning("projection %s accepts a loss in %s: %s", self._definition.name, self.topic_partition, reason)
        if progress != self._progress:
            await self._drop_feed()
            await self._commit(lambda _: progress)
        self._feed = self._feed or self._new_feed(progress)
        if (end := min(end, history.end_offset)) > self.offset:
            await self._feed.extend(history, end)

    async def advance(self) -> bool:
        """Make one attempt to commit a batch. Return False if there is nothing to do now.

        Raises:
            ProjectionFailed: an event has failed in all attempts, and is not set aside.
        """
        feed = self._feed
        if feed is None or not self.has_backlog:
            return False
        if not feed.steps and feed.offset == self.offset:
            try:
                await feed.fill()
                await self._find_newer_classes(feed.steps)
            except BaseException:
                await self._drop_feed()
                raise
        first = feed.steps[0] if feed.steps else None
        if first is not None and (first.is_unreadable or first.failures >= self._definition.attempts):
            await self._give_up(feed, first)
        elif first is not None and (first.failures or self.outage) and time.monotonic() < self._retry_at:
            return False
        else:
            # Calls that commit alone share a turn, because each turn makes requests to the broker.
            deadline = time.monotonic() + _BATCH_S
            while await self._apply(feed):
                if not feed.steps or feed.steps[0].error is not None or time.monotonic() > deadline:
                    break
        return True

    async def _find_newer_classes(self, steps: Sequence[Step]) -> None:
        """Stop at an event whose class only other workers know, so that one of them gets the partition."""
        listed = self._definition.selection.listed
        unknown = [step for step in steps if step.skipped is not None and step.skipped not in listed]
        if not unknown:
            return
        header = decode_header((await self._entries())[HEADER_KEY])
        for step in unknown:
            if step.skipped in header.classes:
                step.event = None
                step.error = DecodeError(f"another worker handles the class {step.skipped}, which this one lacks")
                step.needs_newer_worker = True

    async def _apply(self, feed: PartitionFeed) -> bool:
        """Try one batch, and return whether it has committed early because a call needed that."""
        steps = feed.steps[: self._steps_max]
        # A step that has failed is retried alone, after the steps before it have been committed.
        suspect = next((index for index, step in enumerate(steps) if step.error is not None), len(steps))
        batch = self._batch = _Batch(self._definition, feed, steps[: max(1, suspect)])
        try:
            await self._commit(batch.apply)
        except ContentionError as error:
            if batch.done or batch.current is not None:  # otherwise it has only waited for its turn
                self._steps_max = max(1, (batch.done + 1) // 2)
            self._repeats += 1
            may_succeed_now = batch.done or isinstance(error, SerializationError)
            if isinstance(error, LockTimeoutError) or not may_succeed_now or self._repeats > REPEATS_MAX:
                self._repeats = 0
                raise
            _log.info("projection %s repeats a batch at half its size: %s", self._definition.name, error)
        except RejectedError as rejected:
            await self._note_rejection(feed, batch, rejected)
        else:
            feed.remove(batch.done)
            self.outage = None
            self._stall.note_progress()
            self._repeats = 0
            self._conflicts = Conflicts(self._definition.name)
            self._steps_max = min(_BATCH_STEPS_MAX, self._steps_max * 2)
            return batch.needs_commit
        finally:
            self._batch = None
        return False

    async def _note_rejection(self, feed: PartitionFeed, batch: _Batch, rejected: RejectedError) -> None:
        is_outage = reaction_to(rejected.cause, WorkerKind.PROJECTION, self._definition.wait_on) is Reaction.WAIT
        if self._conflicts.is_contention(rejected.cause):
            self._steps_max = max(1, batch.done // 2)
            await self._record_conflicts(feed)
        elif batch.current is None and batch.done > 1:  # the commit failed, so bisect to find the step
            self._steps_max = batch.done // 2
        elif batch.current is not None and batch.done and (rejected.is_limit or is_outage):
            batch.current.error = rejected.cause  # it may succeed alone
        elif feed.steps and is_outage:
            self._note_outage(feed.steps[0], rejected.cause)
        elif feed.steps:
            self._note_failure(batch.current or feed.steps[0], rejected.cause)
        else:
            raise rejected.cause from None

    async def _record_conflicts(self, feed: PartitionFeed) -> None:
        """Store that the next event keeps losing, for `status` in any process. The event's commit clears that."""
        if not self._conflicts.is_persistent:
            return
        self._stall.note_report()
        step = feed.steps[0]
        losing = FailedEvent(self.topic_partition.partition, step.offset, step.key_id, step.seq_nr, REPEATED_CONFLICTS)
        if self._progress is None or self._progress.stopped_at != losing:
            await self._commit(lambda _: replace(feed.progress_after(0), stopped_at=losing))

    def _note_outage(self, step: Step, error: Exception) -> None:
        step.error = error
        waiting = Retriable(
            f"the handler fails at {self._describe(step)}: {type(error).__name__}: {error}",
            hint="check the services that the handler calls",
        )
        waiting.__cause__ = error
        _, began_at, calls = self.outage or Outage(waiting, time.monotonic(), 0)
        self.outage = Outage(waiting, began_at, calls + 1)
        self._retry_at = time.monotonic() + _OUTAGE_BACKOFF_S.pause_after(calls + 1)

    def _note_failure(self, step: Step, error: Exception) -> None:
        self.outage = None
        step.error = error
        step.failures += 1
        self._retry_at = time.monotonic() + _BACKOFF_S.pause_after(step.failures)
        if step.failures < self._definition.attempts:
            _log.warning("projection %s will retry %s: %r", self._definition.name, self._describe(step), error)
            self._stall.note_report()

    async def _give_up(self, feed: PartitionFeed, step: Step) -> None:
        """Set a step aside, or record that it stops the projection. A view must not skip a notice of erasure."""
        name, error = self._definition.name, step.error
        failed = FailedEvent(
            self.topic_partition.partition, step.offset, step.key_id, step.seq_nr, type(error).__name__
        )
        is_notice = step.event is not None and type(step.event.record.event) is Erased
        if self._definition.sets_aside and not is_notice and not step.needs_newer_worker:
            await self._commit(lambda _: feed.progress_after(1), failed)
            feed.remove(1)
            self._stall.note_progress()
            _log.error("projection %s has set aside %s: %r", name, self._describe(step), error, exc_info=error)
            return
        await self._commit(lambda _: replace(feed.progress_after(0), stopped_at=failed))
        hint = 'fix the handler or the event class and run the projection again, or pass on_error="set_aside"'
        if is_notice:
            hint = "fix the `forget` handler and run the projection again"
        elif step.needs_newer_worker:
            hint = "upgrade this worker; if the class was removed on purpose, call run(accept_loss=True) once"
        raise ProjectionFailed(
            f"projection {name} has stopped at {self._describe(step)}: {failed.error}: {error}",
            hint=hint,
            event=failed,
        ) from error

    def _describe(self, step: Step) -> str:
        what = f"event {step.seq_nr}" if step.seq_nr else "a record"
        return f"{what} of journal {step.key_id!r} (offset {step.offset} of {self.topic_partition})"

    async def _commit(self, apply: Callable[[Call], Progress], set_aside: FailedEvent | None = None) -> None:
        assert self._claim is not None, "the partition is claimed"
        had_gap = self._progress is not None and self._progress.gap is not None
        await self._claim.commit(apply, set_aside)
        self._note_progress()
        if not had_gap and self._progress is not None and self._progress.gap is not None:
            _log.warning("projection %s may be incomplete: %s", self._definition.name, gap_reason(self._progress.gap))

    def _note_progress(self) -> None:
        assert self._claim is not None, "the partition is claimed"
        self._progress = self._claim.progress
        self.offset = 0 if self._progress is None else self._progress.position.offset

    async def _drop_feed(self) -> None:
        feed, self._feed, self.outage = self._feed, None, None
        if feed is not None:
            await feed.aclose()


def _has_record(history: PartitionHistory, progress: Progress) -> bool:
    """Return whether a restored log still has the append of which a part is applied."""
    position = progress.position
    further = replace(position, offset=position.offset + 1)
    change = check_position(further, history, needs_every_record=True)
    return change is None or change.resume.offset == further.offset
