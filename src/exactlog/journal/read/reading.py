"""Streams a journal's events: first from the store, then the unreplicated rest from the log."""

from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.errors import HeadLost, JournalBusyError
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.read_plan import LogPart, LogReader, ReadPlan, plan_read
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.closing import closing
from exactlog.journal.log.trim_retry import store_lacks_records
from exactlog.journal.metrics import JournalMetrics, Spared
from exactlog.journal.read.delete_retry import retry_after_delete
from exactlog.journal.read.progress import ReadProgress
from exactlog.journal.read.view import JournalView, StateAtOffset, ViewLoader
from exactlog.journal.store_ports import EventualJournal
from exactlog.journal.stores.counted_rows import range_within

_ATTEMPTS_MAX: Final = 8
"""A read fails after this many views in a row that have given it no event."""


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
            Retriable: the journal's newest event is wanted, but is missing from its source.
            ExactlogError: see `ViewLoader.load`.
        """
        view = await self._views.load(key)
        async for row in self.read_view(key, view, wanted):
            yield row

    async def first_rows(self, key: JournalKey, first_seq_nr: int, *, count: int) -> list[EventRow]:
        """Return a journal's next events from a number on. Raises the errors of `read`, except `JournalDeleted`."""

        async def attempt() -> list[EventRow]:
            rows: list[EventRow] = []
            async with closing(self.read(key, SeqRange(SeqNr(first_seq_nr), SEQ_NR_MAX))) as found:
                async for row in found:
                    rows.append(row)
                    if len(rows) == count:
                        break
            return rows

        return await retry_after_delete(key, attempt)

    async def read_view(
        self, key: JournalKey, view: JournalView, wanted: SeqRange, known: StateAtOffset | None = None
    ) -> AsyncIterator[EventRow]:
        """Yield the events of a journal whose view is already loaded. Raises the errors of `read`.

        The events of an incarnation never change. So if a trim has overtaken the view, or its sources lack its newest
        event, a newer view supplies the rest.

        `known` is a state from before the wanted events. It spares the fetch of the unreplicated actions up to it.
        """
        plan = _plan_of(view, wanted, known)
        self._metrics.reads[plan.path].inc()
        if plan.state is None or plan.wanted is None:
            return
        progress = ReadProgress(key, plan.state, plan.wanted, partial(self._current_state, key))
        attempts = 0
        while attempts < _ATTEMPTS_MAX:
            returned_to = progress.last
            try:
                head = None if plan.store is None else view.stored.head
                if head is not None:
                    async for row in self._from_store(key, head, progress):
                        yield row
                if head is None or not progress.lacks(head.seq_nr):  # otherwise the store has lost rows since the view
                    async for row in self._rest(key, plan, view, progress):
                        yield row
                    if not progress.lacks_newest:
                        return
            except HeadLost:
                if await store_lacks_records(self._log, self._store, [view.topic_partition]):
                    raise
            attempts = attempts + 1 if progress.last == returned_to else 0
            view = await self._views.load(key)
            progress.check_remains(view.state)
            plan = _plan_of(view, progress.remaining, None)
        raise JournalBusyError(
            f"cannot read journal {key}: its events after number {progress.last} were not found in {attempts} attempts",
            hint="read again; if the error recurs, the store has lost rows, so restore it or replicate into a new one",
        )

    async def read_stored(self, key: JournalKey, wanted: SeqRange) -> AsyncIterator[EventRow]:
        """Yield the events in a range from the store alone. Raises `JournalDeleted` and `ForkedJournalError`."""

        async def stored_state() -> JournalState | None:
            now = await self._store.head(key)
            return None if now is None else now.state

        head = await self._store.head(key)
        if head is not None and (within := range_within(head, wanted)) is not None:
            async for row in self._from_store(key, head, ReadProgress(key, head.state, within, stored_state)):
                yield row

    async def _current_state(self, key: JournalKey) -> JournalState | None:
        """Consult the log too, because a store without transactions deletes rows before it updates the head row."""
        return (await self._views.load(key)).state

    def _from_store(self, key: JournalKey, head: HeadRow, progress: ReadProgress) -> AsyncIterator[EventRow]:
        return progress.stored_rows(self._store.rows(key, head, progress.remaining), stored_to=head.seq_nr)

    # --- the unreplicated rest ----------------------------------------------------------------------------------------

    async def _rest(
        self, key: JournalKey, plan: ReadPlan, view: JournalView, progress: ReadProgress
    ) -> AsyncIterator[EventRow]:
        """Yield the remaining events from the cheapest source: the scan's buffer, a caught-up store, or the log."""
        part = plan.log_after(progress.last)
        if part is None:
            self._metrics.spared[Spared.SECOND_CONSUMER].inc(plan.log is not None)
            return
        if view.kept is not None:
            self._metrics.spared[Spared.SECOND_READ].inc()
            rows = _from_actions(_streamed(view.kept), plan, part, progress)
        elif await self._is_replicated(view):
            self._metrics.spared[Spared.SECOND_CONSUMER].inc()
            head = await self._store.head(key)
            progress.check_remains(None if head is None else head.state)
            assert head is not None
            rows = self._from_store(key, head, progress)
        else:
            self._metrics.log_reads.inc()
            rows = _from_actions(self._log.actions(view.topic_partition, part.offsets, key.id), plan, part, progress)
        async for row in rows:
            yield row

    async def _is_replicated(self, view: JournalView) -> bool:
        pointer = await self._store.pointer(view.topic_partition)
        return pointer is not None and pointer.offset >= view.end - 1


def _plan_of(view: JournalView, wanted: SeqRange, known: StateAtOffset | None) -> ReadPlan:
    plan = plan_read(wanted, head=view.stored.head, summary=view.summary)
    return plan if known is None else plan.resumed(known.offset, known.state)


async def _from_actions(
    actions: AsyncIterator[ActionRecord], plan: ReadPlan, part: LogPart, progress: ReadProgress
) -> AsyncIterator[EventRow]:
    reader = LogReader(plan, part, next_seq_nr=progress.last + 1)
    async with closing(actions):
        async for record in actions:
            for row in reader.take(record):
                progress.last = row.seq_nr
                yield row
            if reader.is_done:
                return


async def _streamed(actions: Sequence[ActionRecord]) -> AsyncIterator[ActionRecord]:
    for record in actions:
        yield record
