"""Finds a journal's state just before an action that this process has written, which decides the action's outcome.

The usual source is the log, from a state that the writer knew. If those records are trimmed, the store has them. It may
have applied the action and later ones by then, so its rows have to show what happened.
"""

from contextlib import suppress
from functools import partial

from exactlog.client.transactions import OutcomeUnknownError
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, Purge
from exactlog.core.journal.errors import HeadLost, JournalBusyError, Retriable
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import ExactlogError
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import StateAtOffset, ViewLoader, is_near


class Outcomes:
    """`known` is always a state of the journal from before the write."""

    def __init__(self, views: ViewLoader, reader: EventReader) -> None:
        self._views = views
        self._reader = reader

    async def around_append(
        self, known: StateAtOffset, record: ActionRecord
    ) -> tuple[JournalState | None, StateAtOffset | None]:
        """Return the states before and after an append. After a trim, the second is None.

        Raises:
            OutcomeUnknownError: the state before it cannot be found.
        """
        topics = self._views.topics
        try:
            if record.offset <= known.offset:
                raise topics.rewound(known.topic_partition, known.offset, record.offset + 1)
            await topics.confirm(known.topic_partition, record.offset + 1)
            if not topics.trims.is_suspect(known.topic_partition, known.offset):
                with suppress(HeadLost):  # it recurs below if the store lacks the records too
                    return await self._from_log(known, record)
            return await self._after_trim(known, record), None
        except ExactlogError as error:
            raise _outcome_unknown(record, error) from error

    async def before_removal(self, known: StateAtOffset, record: ActionRecord) -> JournalState | None:
        """Return the state before a purge or a delete. Raises `OutcomeUnknownError`."""
        try:
            with suppress(HeadLost):
                return await self._views.state_at(record.key, known, end=record.offset)
            return await self._after_trim(known, record)
        except ExactlogError as error:
            raise _outcome_unknown(record, error) from error

    async def _from_log(self, known: StateAtOffset, record: ActionRecord) -> tuple[JournalState | None, StateAtOffset]:
        key, append, end, after = record.key, record.action, record.offset, None
        assert isinstance(append, Append)
        if await self._views.is_untouched(key, known, end=end):
            before = known.state
        else:
            if not is_near(known.offset, end) and is_exact(append.expect):
                after = await self._views.applied(key, record)
            if after is not None:  # the store has applied it, so its expectation held
                before = _expected(append.expect)
            else:
                before = await self._views.scan_to(key, known, end=end)
        if after is None:
            after = apply_action(before, record)
        return before, StateAtOffset(known.topic_partition, record.offset, after)

    async def _after_trim(self, known: StateAtOffset, record: ActionRecord) -> JournalState | None:
        return await self._views.despite_trims(known.topic_partition, partial(self._from_store, known, record))

    async def _from_store(self, known: StateAtOffset, record: ActionRecord) -> JournalState | None:
        """Return the state before the record, or a state of this call that gives the same outcome."""
        action = record.action
        assert not isinstance(action, Mark)
        stored = await self._views.stored(record.key)
        head = stored.head
        state = None if head is None else head.state
        may_be_applied = head is None and isinstance(action, Purge)
        if stored.offset < record.offset and not may_be_applied:
            return (await self._views.summary_to(record.key, stored, end=record.offset)).state_after(state)
        if head is not None and head.offset < record.offset and not action.expect.holds(state):
            return state  # the store has passed the action, and nothing has changed the journal since before it
        if isinstance(action, Append):
            return await self._from_rows(known, record, action, state)
        if isinstance(action, Delete) and action.expect.holds(state):  # it expects only this incarnation
            return state
        if isinstance(action, Purge) and _is_same_incarnation(known.state, state) and not action.expect.holds(state):
            return state
        raise _untraceable(known)

    async def _from_rows(
        self, known: StateAtOffset, record: ActionRecord, append: Append, stored: JournalState | None
    ) -> JournalState | None:
        """Decide an append that the store has passed. `known` may include events that were given up since."""
        rows = await self._reader.first_rows(record.key, append.range.last, count=1)
        is_stored = any(row.place == record.place for row in rows)
        if is_stored and is_exact(append.expect):
            return _expected(append.expect)
        with suppress(HeadLost):
            before, after = await self._from_log(known, record)
            if is_stored == (after.state != before):
                return before
            raise _untraceable(known)
        for first in await self._reader.first_rows(record.key, append.range.first, count=1):
            if first.place == record.place and first.seq_nr == append.range.first:
                return JournalState(first.seq_nr - 1, record_id=first.record_id)
            if first.place.offset < record.offset and is_exact(append.expect) and not append.expect.holds(stored):
                return stored  # an earlier append has taken the number
        raise _untraceable(known)


def is_exact(expect: Expectation) -> bool:
    """Return whether an expectation fixes the journal's last sequence number."""
    return expect.exists is False or expect.seq_nr is not None


def _expected(expect: Expectation) -> JournalState | None:
    """Return the state that an exact expectation describes, with the fields that a writer needs."""
    return None if expect.seq_nr is None else JournalState(expect.seq_nr, record_id=expect.record_id)


def _is_same_incarnation(one: JournalState | None, other: JournalState | None) -> bool:
    return one is not None and other is not None and one.record_id == other.record_id


def _untraceable(known: StateAtOffset) -> Retriable:
    return JournalBusyError(f"records of {known.topic_partition} were deleted, and the journal has changed since")


def _outcome_unknown(record: ActionRecord, error: ExactlogError) -> OutcomeUnknownError:
    return OutcomeUnknownError(
        f"journal {record.key}: the action was written at offset {record.offset}, but whether it took effect is "
        f"unknown: {error}",
        hint="read the journal, or retry with the same idempotency_key or event_ids",
    )
