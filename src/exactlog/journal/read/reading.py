"""Streams a journal's events: first from the store, then the unreplicated rest from the log."""

from collections.abc import AsyncIterator, Sequence

from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.errors import HeadLost, JournalDeleted
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey, SeqNr, SeqRange
from exactlog.core.journal.read_plan import LogPart, LogReader, ReadPlan, plan_read
from exactlog.core.journal.rows import HeadRow
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.closing import closing
from exactlog.journal.metrics import JournalMetrics, Spared
from exactlog.journal.read.view import JournalView, ViewLoader
from exactlog.journal.store_ports import EventualJournal


class EventReader:
    """Reads journals of any length in bounded memory."""

    def __init__(self, views: ViewLoader, log: ActionLog, store: EventualJournal, metrics: JournalMetrics) -> None:
        self._views = views
        self._log = log
        self._store = store
        self._metrics = metrics

    async def read(self, key: JournalKey, wanted: SeqRange) -> AsyncIterator[EventRow]:
        """Yield a journal's events in a range, as of the moment when iteration starts.

        Raises:
            JournalDeleted: the events were deleted, or the journal was purged, during the read.
            ForkedJournalError: the store has two events with the same number.
            ExactlogError: see `ViewLoader.load`.
        """
        view = await self._views.load(key)
        async for row in self.read_view(key, view, wanted):
            yield row

    async def read_view(self, key: JournalKey, view: JournalView, wanted: SeqRange) -> AsyncIterator[EventRow]:
        """Yield the events of a journal whose view is already loaded. Raises the errors of `read`."""
        plan = plan_read(key, wanted, head=view.stored.head, summary=view.summary)
        self._metrics.reads[plan.path].inc()
        if plan.wanted is None:
            return
        progress = _Progress(plan.wanted)
        if plan.store is not None:
            assert view.stored.head is not None
            async for row in progress.track(self._store.rows(key, view.stored.head, plan.store)):
                yield row
            stored_to = min(plan.store.last, view.stored.head.seq_nr)
            if not progress.is_gapless_to(stored_to):
                await self._check_not_deleted(key, plan, view)
        part = plan.log_after(progress.last)
        if part is None:
            self._metrics.spared[Spared.SECOND_CONSUMER].inc(plan.log is not None)
            return
        async for row in self._rest(key, plan, view, part, progress):
            yield row

    # --- the unreplicated rest ----------------------------------------------------------------------------------------

    async def _rest(
        self, key: JournalKey, plan: ReadPlan, view: JournalView, part: LogPart, progress: "_Progress"
    ) -> AsyncIterator[EventRow]:
        """Yield the remaining events from the cheapest source: the scan's buffer, a caught-up store, or the log."""
        if view.kept is not None:
            self._metrics.spared[Spared.SECOND_READ].inc()
            for row in _buffered_rows(plan, part, progress, view.kept):
                yield row
            return
        head = await self._caught_up(key, plan, view)
        if head is None:
            try:
                async for row in self._from_log(key, plan, view, part, progress):
                    yield row
            except HeadLost:
                head = await self._caught_up(key, plan, view)
                if head is None:
                    raise
        if head is not None:
            self._metrics.spared[Spared.SECOND_CONSUMER].inc()
            async for row in self._from_store(key, plan, head, progress):
                yield row

    async def _from_log(
        self, key: JournalKey, plan: ReadPlan, view: JournalView, part: LogPart, progress: "_Progress"
    ) -> AsyncIterator[EventRow]:
        self._metrics.log_reads.inc()
        reader = LogReader(plan, part, next_seq_nr=progress.next_seq_nr)
        actions = self._log.actions(view.topic_partition, part.offsets, key.id)
        async with closing(actions):
            async for record in actions:
                for row in reader.take(record):
                    progress.last = row.seq_nr
                    yield row
                if reader.is_done:
                    return

    async def _from_store(
        self, key: JournalKey, plan: ReadPlan, head: HeadRow, progress: "_Progress"
    ) -> AsyncIterator[EventRow]:
        wanted = SeqRange(SeqNr(progress.next_seq_nr), progress.wanted.last)
        async for row in progress.track(self._store.rows(key, head, wanted)):
            yield row
        if not progress.is_gapless_to(wanted.last):
            await self._check_not_deleted(key, plan, None)

    async def _caught_up(self, key: JournalKey, plan: ReadPlan, view: JournalView) -> HeadRow | None:
        """Return the head row if the store has reached the view's end by now. Raise if the incarnation has changed."""
        assert plan.state is not None
        pointer = await self._store.pointer(view.topic_partition)
        if pointer is None or pointer.offset < view.end - 1:
            return None
        head = await self._store.head(key)
        if head is None or head.record_id != plan.state.record_id:
            raise _deleted(key)
        return head

    async def _check_not_deleted(self, key: JournalKey, plan: ReadPlan, view: JournalView | None) -> None:
        """Raise `JournalDeleted` if a gap in the returned events was caused by a concurrent delete or purge.

        Gaps are also legal. A store without transactions deletes rows before it updates the head row, so only the log
        can distinguish the two cases.
        """
        assert plan.state is not None
        assert plan.wanted is not None
        now = await self._views.load(key)
        state = now.state
        if (
            view is not None
            and now.stored.head == view.stored.head
            and now.summary.last_offset == view.summary.last_offset
        ):
            return
        if state is None or state.record_id != plan.state.record_id or state.delete_to >= plan.wanted.first:
            raise _deleted(key)


class _Progress:
    """Tracks the last sequence number that was returned, and whether any number was skipped."""

    def __init__(self, wanted: SeqRange) -> None:
        self.wanted = wanted
        self.last: int | None = None
        self._is_gapless = True

    @property
    def next_seq_nr(self) -> int:
        return self.wanted.first if self.last is None else self.last + 1

    def is_gapless_to(self, seq_nr: int) -> bool:
        """Return whether every number up to this one was returned."""
        return self._is_gapless and self.next_seq_nr > seq_nr

    async def track(self, rows: AsyncIterator[EventRow]) -> AsyncIterator[EventRow]:
        async with closing(rows):
            async for row in rows:
                self._is_gapless = self._is_gapless and row.seq_nr == self.next_seq_nr
                self.last = row.seq_nr
                yield row


def _buffered_rows(
    plan: ReadPlan, part: LogPart, progress: _Progress, actions: Sequence[ActionRecord]
) -> Sequence[EventRow]:
    reader = LogReader(plan, part, next_seq_nr=progress.next_seq_nr)
    return [row for record in actions for row in reader.take(record)]


def _deleted(key: JournalKey) -> JournalDeleted:
    return JournalDeleted(
        f"journal {key}: events were deleted while they were being read",
        hint="read the journal again",
    )
