"""Applies the events that a projection has set aside, without moving its positions."""

import logging
from functools import partial

from exactlog.core.journal.actions import Append
from exactlog.core.journal.errors import HeadLost, JournalDeleted
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.projection_format import HEADER_KEY, FailedEvent, decode_set_aside
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.model.errors import DecodeError, NotFoundError
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.projections.conflicts import Conflicts
from exactlog.journal.projections.definition import Definition, MissingForget
from exactlog.journal.projections.target import Call, Target, checked_header
from exactlog.journal.read.view import JournalView
from exactlog.journal.scans.event_feed import SubscribedEvent, cursor_after
from exactlog.journal.scans.retained_actions import RetainedJournal
from exactlog.sql.errors import ContentionError, RejectedError

_log = logging.getLogger(__name__)


class SetAsideRetry:
    """One call of `Projection.retry_set_aside`."""

    def __init__(self, parts: Parts, definition: Definition, target: Target) -> None:
        self._parts = parts
        self._definition = definition
        self._target = target

    async def run(self) -> list[FailedEvent]:
        """Try each event in a transaction of its own, and return those that stay set aside."""
        name = self._definition.name
        await self._target.wait_for_commits()
        entries = await self._target.entries()
        if HEADER_KEY in entries:
            checked_header(entries[HEADER_KEY], name=name, topic=self._definition.topic)
        remaining = []
        for failed in decode_set_aside(entries):
            if (error := await self._retry(failed)) is not None:
                _log.error("projection %s keeps %s set aside: %r", name, failed, error, exc_info=error)
                remaining.append(failed)
        return remaining

    async def _retry(self, failed: FailedEvent) -> Exception | None:
        key = JournalKey(self._definition.topic, failed.key_id)
        conflicts = Conflicts(self._definition.name)
        while True:
            try:
                view = await self._parts.views.load(key)
                event = await self._event(key, view, failed)
                await self._target.resolve(failed, partial(self._apply, key, view, event))
            except (ContentionError, JournalDeleted) as error:
                _log.info("projection %s repeats a retry: %s", self._definition.name, error)
            except RejectedError as rejected:
                if not conflicts.is_contention(rejected.cause):
                    return rejected.cause
            except (DecodeError, HeadLost, NotFoundError) as error:
                return error
            else:
                return None

    def _apply(self, key: JournalKey, view: JournalView, event: SubscribedEvent | None, call: Call) -> None:
        async def check_not_removed(*_: object) -> None:
            # A worker may have called `forget` since the event was read, and would not call it again.
            if _removals(await self._parts.views.load(key)) != _removals(view):
                raise ContentionError(f"events of journal {key} were removed during the retry")

        if event is None:
            _log.warning("projection %s drops a set-aside event that was removed from %s", self._definition.name, key)
            return
        with self._definition.handler_block():
            call(self._definition.handle, event)
        call(check_not_removed, event)

    async def _event(self, key: JournalKey, view: JournalView, failed: FailedEvent) -> SubscribedEvent | None:
        """Return the event, or None if the view must not get it any more."""
        if not failed.seq_nr:
            raise DecodeError("the record is malformed")
        rows = await self._live_rows(key, view, failed)
        if not rows or rows[0].seq_nr != failed.seq_nr:
            rows = await self._removed_rows(key, view, failed)
        if not rows or rows[0].seq_nr != failed.seq_nr:
            return None
        cursor = cursor_after(failed.offset, failed.seq_nr, is_last=len(rows) == 1)
        step = self._definition.selection.step_of(key, rows[0], cursor)
        if step is not None and step.error is not None:
            raise step.error
        if step is None or step.event is None:
            raise DecodeError("this process does not list or select the event's class or tags")
        return step.event

    async def _live_rows(self, key: JournalKey, view: JournalView, failed: FailedEvent) -> list[EventRow]:
        """Return the append's rows from the failed event on, as far as the journal has them."""
        rows = []
        async with closing(
            self._parts.reader.read_view(key, view, SeqRange(SeqNr(failed.seq_nr), SEQ_NR_MAX))
        ) as found:
            async for row in found:
                if row.place.offset != failed.offset:
                    break
                rows.append(row)
        return rows

    async def _removed_rows(self, key: JournalKey, view: JournalView, failed: FailedEvent) -> list[EventRow]:
        """Return those rows from the log, unless they are erased, or purged from a view that forgets."""
        offsets = OffsetRange(failed.offset, failed.offset + 1)
        records = []
        if failed.offset < view.end:
            records = [record async for record in self._parts.log.actions(view.topic_partition, offsets, key.id)]
        if not records or not isinstance(records[0].action, Append):
            raise NotFoundError(f"the log no longer has the append at offset {failed.offset}")
        forgets = not isinstance(self._definition.forget, MissingForget)
        if forgets and failed.offset < (await RetainedJournal.load(self._parts, records[0])).live_from:
            return []
        return [row for row in rows_of(records[0]) if row.seq_nr >= failed.seq_nr]


def _removals(view: JournalView) -> object:
    """Return a value that changes with each purge, erasure or delete of a journal."""
    return None if view.state is None else (view.state.record_id, view.state.delete_to)
