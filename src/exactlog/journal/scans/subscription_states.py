"""Decides which appends a subscription delivers, usually without reading the topic before its position.

Whether an append took effect depends on its journal's state before it. There are two ways to learn that state:

- A *lookup* gets it from the store when the subscription first meets the journal. If the store is behind the append,
  its state is advanced over the journal's unreplicated actions. If it is ahead, its event rows show whether the append
  took effect, because each row has the offset of its append.
- A *replay* folds the action headers of the whole topic, after which the state of every journal is known.

A later delete or purge removes the evidence from the store. So after it has read the store, a lookup reads ahead to the
end of the log, which shows every delete and purge that the store can have applied. A subscription replays if one of
them may have interfered, if the store fails, or once its lookups have cost as much as a replay.

A trimmed topic cannot be replayed. There, the journal's retained actions decide (see `retained_actions.py`).
The first trim can come at any time, so only the replay itself shows that it is possible.
"""

import logging
from collections.abc import AsyncIterator
from enum import Enum, auto
from functools import partial
from typing import Final, NamedTuple

from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Purge
from exactlog.core.journal.erasure import erased_by
from exactlog.core.journal.errors import HeadLost
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.model.errors import DecodeError, ExactlogError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.scans.retained_actions import RetainedJournal

_log = logging.getLogger(__name__)

LOOKUP_COST: Final = 50
"""The number of records that a replay folds in the time of one lookup."""


class Missed(Enum):
    """Why a projection does not get the events of an append."""

    ERASED = auto()
    """The whole journal was erased, so the view is meant to have nothing of it."""
    GAP = auto()
    """A part of the journal was erased, or a purge and a trim have removed the evidence of the append's outcome."""


class _Outcome(NamedTuple):
    """The result of a lookup.

    Attributes:
        first_seq_nr: the first new sequence number of the append, or None if it has no effect.
        after: the journal's state after the append, or None if that is unknown or the journal does not exist.
        is_from_rows: the outcome relies on event rows, which a delete may have removed.
    """

    first_seq_nr: int | None = None
    after: JournalState | None = None
    is_from_rows: bool = False


class SubscriptionStates:
    """The journal states of one subscription, about 200 bytes each.

    Args:
        parts: the shared components.
        client: the client for reading the topic.
        topic_partition: the topic's only partition.
        end: the end of the topic when the subscription started. Purges before it hide the events that they removed.
        intact_from: the first offset from which the topic had all its records at that time.
        erasures: whether purges and erasures are delivered too.
        keeps_purged: deliver purged events too, unless they were erased.
        accepts_loss: assume the likely outcome of an append if the evidence was deleted, instead of raising `HeadLost`.
    """

    def __init__(
        self,
        parts: Parts,
        client: Client,
        topic_partition: TopicPartition,
        *,
        end: int,
        intact_from: int = 0,
        erasures: bool = False,
        keeps_purged: bool = False,
        accepts_loss: bool = False,
    ) -> None:
        self._keeps_purged = keeps_purged
        self._accepts_loss = accepts_loss
        self._reports_erasures = erasures
        self._parts = parts
        self._client = client
        self.topic_partition = topic_partition
        self._end = end
        self._intact_from = self._first_intact_from = intact_from
        self._states: dict[str, JournalState] = {}
        self._is_replayed = False  # after a replay, a journal without a state does not exist
        self._purged_at: dict[str, int] = {}  # each journal's last purge before `end` that is known to take effect
        self._lookup_cost = 0
        self._read_ahead_to = 0
        self._last_purge: dict[str, int] = {}  # among the records read ahead, with or without effect
        self._deleted_to: dict[str, int] = {}  # likewise
        self._erased_at: dict[str, int] = {}  # likewise, the last erasure of the whole journal
        self._assumed: dict[int, int | None] = {}  # by offset, the outcomes that `accepts_loss` has guessed

    async def apply(self, record: ActionRecord) -> int | None:
        """Apply the next action. For an append that is to be delivered, return its first new sequence number.

        For a purge or an erasure that is to be delivered, return 0.
        """
        is_reported = self._reports_erasures and erased_by(record) is not None and await self._takes_effect(record)
        first_seq_nr = await self._apply(record)
        return 0 if is_reported else first_seq_nr

    async def missed(self, record: ActionRecord, *, is_delivered: bool, from_seq_nr: int) -> Missed | None:
        """Return why the action that was just applied lacks events from a number on, or None if it lacks none."""
        append = record.action
        if not isinstance(append, Append):
            return None
        may_have_effect = is_delivered or (self._intact_from > 0 and not self._knows_state(record))
        if not self._is_purged(record) and not (may_have_effect and append.erased_to >= from_seq_nr):
            return None
        if self._erased_at.get(record.key.id, 0) < record.offset:
            await self._read_ahead(record.offset)
        if self._erased_at.get(record.key.id, 0) > record.offset:
            return Missed.ERASED
        return Missed.GAP

    def _knows_state(self, record: ActionRecord) -> bool:
        return self._is_replayed or record.key.id in self._states

    async def _apply(self, record: ActionRecord) -> int | None:
        key_id, action = record.key.id, record.action
        while not self._knows_state(record):
            if not isinstance(action, Append) or self._is_purged(record):
                return None
            outcome = await self._look_up(record, action)
            if outcome is not None:
                if outcome.after is not None:
                    self._states[key_id] = outcome.after
                return outcome.first_seq_nr
            await self._replay(record.offset)
        before = _apply(self._states, record)
        if self._is_purged(record):
            return None
        first_seq_nr = _first_seq_nr(record, before)
        if isinstance(action, Append) and (first_seq_nr is None or first_seq_nr > action.range.first):
            return await self._after_accepted_loss(record, action) or first_seq_nr
        return first_seq_nr

    async def _after_accepted_loss(self, record: ActionRecord, append: Append) -> int | None:
        """Return the first number of an append that seems to fail only because of events that `accept_log` gave up."""
        intact_from = await self._parts.topics.trims.renew(self.topic_partition)
        if not self._first_intact_from < intact_from <= record.offset:
            return None
        pointer = await self._parts.store.pointer(self.topic_partition)
        if pointer is None or pointer.offset + 1 < intact_from:
            return None
        self._intact_from = intact_from
        outcome: _Outcome | None = await self._from_store(record, append)
        await self._read_ahead(record.offset)
        if not self._is_certain(record, append, outcome):
            outcome = _from_evidence(await self._retained(record), record, append, outcome)
        if outcome is None:  # an ordinary trim looks the same, so only evidence overrules the known state
            return None
        if outcome.after is not None:
            self._states[record.key.id] = outcome.after
        return outcome.first_seq_nr

    async def _takes_effect(self, record: ActionRecord) -> bool:
        """Return whether the next action, a delete or a purge, meets its expectation."""
        assert isinstance(record.action, Delete | Purge)
        if record.action.expect.is_any:
            return True
        while not self._knows_state(record):
            if self._intact_from:
                journal = await self._retained(record)
                if record.offset < journal.live_from:
                    return True  # if this action failed, a later purge makes the subscriber forget as much
                # The incarnation has survived this action. An erasure expects only the incarnation.
                return isinstance(record.action, Delete) and record.action.expect.holds(journal.state)
            await self._replay(record.offset)
        return record.action.expect.holds(self._states.get(record.key.id))

    def _hides_events(self, purge: Purge) -> bool:
        return purge.erase or not self._keeps_purged

    def _is_purged(self, record: ActionRecord) -> bool:
        return record.offset < self._purged_at.get(record.key.id, 0)

    # --- lookups ------------------------------------------------------------------------------------------------------

    async def _look_up(self, record: ActionRecord, append: Append) -> _Outcome | None:
        """Return the outcome of an append, or None if that takes a replay."""
        if record.offset in self._assumed:  # it gives no state, so that a wrong guess cannot hide the stored events
            return _Outcome(self._assumed.pop(record.offset))
        self._lookup_cost += LOOKUP_COST
        if self._lookup_cost > record.offset and not self._intact_from:
            return None
        try:
            outcome = await self._from_store(record, append)
        except ExactlogError as error:
            if self._intact_from and error.retryable:
                raise
            _log.warning("cannot look up journal %s, so the subscription reads its whole topic: %s", record.key, error)
            return None
        await self._read_ahead(record.offset)
        if self._is_purged(record):
            return _Outcome()
        if self._is_certain(record, append, outcome):
            return outcome
        return await self._from_retained(record, append, outcome) if self._intact_from else None

    def _is_certain(self, record: ActionRecord, append: Append, stored: _Outcome | None) -> bool:
        """Return whether no delete or purge that was read ahead can have falsified an outcome from the store."""
        may_be_purged = self._last_purge.get(record.key.id, 0) > record.offset
        may_be_deleted = self._deleted_to.get(record.key.id, 0) >= append.range.first
        return stored is not None and not may_be_purged and not (stored.is_from_rows and may_be_deleted)

    async def _from_store(self, record: ActionRecord, append: Append) -> _Outcome:
        """Return the outcome that holds unless a later delete or purge has changed the store."""
        look_up = partial(self._from_store_once, record, append)
        return await self._parts.views.despite_trims(self.topic_partition, look_up)

    async def _from_store_once(self, record: ActionRecord, append: Append) -> _Outcome:
        stored = await self._parts.views.stored(record.key)
        if stored.head is not None and stored.head.offset >= record.offset:
            return await self._from_rows(record, append, stored.head)
        before = None if stored.head is None else stored.head.state
        if stored.offset < record.offset:
            if not self._parts.views.has_cache:  # each lookup then scans the unreplicated tail
                self._lookup_cost += record.offset - stored.offset
            summary = await self._parts.views.summary_to(record.key, stored, end=record.offset)
            before = summary.state_after(before)
        return _Outcome(_first_seq_nr(record, before), apply_action(before, record))

    async def _from_rows(self, record: ActionRecord, append: Append, head: HeadRow) -> _Outcome:
        async with closing(self._parts.store.rows(record.key, head, append.range)) as rows:
            async for row in rows:
                if row.place.offset == record.offset:
                    after = JournalState(append.range.last, record_id=head.record_id)  # `delete_to` decides nothing
                    return _Outcome(row.seq_nr, after, is_from_rows=True)
        return _Outcome(is_from_rows=True)

    async def _from_retained(self, record: ActionRecord, append: Append, stored: _Outcome | None) -> _Outcome:
        """Return the outcome in a trimmed topic, where a later delete or purge may have falsified the `stored` one."""
        journal = await self._retained(record)
        if journal.state is None or record.offset < journal.live_from:
            self._purged_at[record.key.id] = journal.live_from
            return _Outcome()
        if (certain := _from_evidence(journal, record, append, stored)) is not None:
            return certain
        if append.erased_to >= append.range.last or not journal.assumed_history(record):
            return _Outcome()
        self._accept_doubt(record)
        self._assumed |= journal.likely_outcomes()
        return _Outcome(self._assumed.get(record.offset, append.range.first))

    async def _retained(self, record: ActionRecord) -> RetainedJournal:
        try:
            return await RetainedJournal.load(self._parts, record)
        except HeadLost as error:
            log_start = await self._parts.log.start(self.topic_partition)
            if log_start > record.offset:  # the trim has overtaken this reader, whatever the store has
                raise OffsetOutOfRangeError(str(self.topic_partition), oldest=log_start) from error
            raise

    def _accept_doubt(self, record: ActionRecord) -> None:
        """Report an append that may have lost a race against a trimmed one with the same sequence numbers."""
        doubt = (
            f"cannot determine whether the append to journal {record.key} at offset {record.offset} of "
            f"{self.topic_partition} took effect, because its events were deleted from the store, and the records "
            f"before offset {self._intact_from} from the log"
        )
        if not self._accepts_loss:
            raise HeadLost(
                doubt,
                hint="a projection continues with run(accept_loss=True), which assumes the likeliest outcome; "
                f"a subscription skips it with from_position={record.offset + 1}",
            )
        _log.warning("%s; assuming the likeliest outcome for the journal's deleted appends", doubt)

    async def _read_ahead(self, start: int) -> None:
        """Note the deletes and purges from `start` up to the current end of the log."""
        end = max(self._end, await self._parts.log.stable_end(self.topic_partition))
        await self._parts.topics.confirm(self.topic_partition, end)  # the store may be ahead of a restored log
        async for record in self._actions(max(start, self._read_ahead_to), end):
            key_id, action = record.key.id, record.action
            if isinstance(action, Delete):
                self._deleted_to[key_id] = max(action.to, self._deleted_to.get(key_id, 0))
            elif isinstance(action, Purge):
                self._last_purge[key_id] = record.offset
                if action.erase:
                    self._erased_at[key_id] = record.offset
                if action.expect.is_any and record.offset < self._end and self._hides_events(action):
                    self._purged_at[key_id] = record.offset
        self._read_ahead_to = end

    # --- the replay ---------------------------------------------------------------------------------------------------

    async def _replay(self, offset: int) -> None:
        """Learn the states of all journals before `offset`, or else that the topic has been trimmed."""
        if self._intact_from:
            raise OffsetOutOfRangeError(str(self.topic_partition), oldest=self._intact_from)
        try:
            self._states = await self._fold_topic(offset)
        except OffsetOutOfRangeError as error:
            if not 0 < error.oldest <= offset:
                raise
            self._intact_from = error.oldest
        else:
            self._is_replayed = True

    async def _fold_topic(self, offset: int) -> dict[str, JournalState]:
        """Return the states before `offset`, and note the purges that take effect between it and `end`."""
        states: dict[str, JournalState] = {}
        async for record in self._actions(0, offset):
            _apply(states, record)
        ahead = dict(states)
        async for record in self._actions(offset, self._end):
            before = _apply(ahead, record)
            action = record.action
            if isinstance(action, Purge) and action.expect.holds(before) and self._hides_events(action):
                self._purged_at[record.key.id] = record.offset
        return states

    def _actions(self, start: int, end: int) -> AsyncIterator[ActionRecord]:
        return committed_actions(self._client, self.topic_partition, start, end)


async def committed_actions(
    client: Client, topic_partition: TopicPartition, start: int, end: int
) -> AsyncIterator[ActionRecord]:
    """Yield the actions of a range. A malformed one is skipped, because it only fails the readers of its journal."""
    records = client.consume(
        {topic_partition: Offset(start)}, ends={topic_partition: Offset(end)}, isolation=IsolationLevel.READ_COMMITTED
    )
    async with closing(records):
        async for found in records:
            try:
                action = decode_action(topic_partition, found.record)
            except DecodeError:
                continue
            if action is not None:
                yield action


def _from_evidence(
    journal: RetainedJournal, record: ActionRecord, append: Append, stored: _Outcome | None
) -> _Outcome | None:
    """Return the outcome of an append if the retained actions or the remaining rows prove it, and otherwise None."""
    if journal.state is None or record.offset < journal.live_from:
        return None
    if journal.live_from:
        before = journal.state_before(record.offset)
        return _Outcome(_first_seq_nr(record, before), apply_action(before, record))
    return None if stored is None else _despite_delete(stored, append, journal.state.delete_to)


def _despite_delete(stored: _Outcome, append: Append, delete_to: int) -> _Outcome | None:
    """Return the outcome of an append if a delete has left enough of its rows to show it, and otherwise None."""
    if not stored.is_from_rows or delete_to < append.range.first or stored.first_seq_nr == append.range.first:
        return stored
    if stored.first_seq_nr is None:  # an append that takes effect always adds its last event
        return stored if delete_to < append.range.last else None
    is_whole = append.expect.seq_nr is not None and append.expect.seq_nr < append.range.first
    return stored._replace(first_seq_nr=append.range.first) if is_whole else None


def _first_seq_nr(record: ActionRecord, before: JournalState | None) -> int | None:
    """Return the lowest number that an append may add, or None for another action or a failed expectation."""
    is_effective = isinstance(record.action, Append) and record.action.expect.holds(before)
    return next_free_seq_nr(before) if is_effective else None


def _apply(states: dict[str, JournalState], record: ActionRecord) -> JournalState | None:
    """Apply an action to the state of its journal, and return the state before it."""
    before = states.get(record.key.id)
    after = apply_action(before, record)
    if after is None:
        states.pop(record.key.id, None)
    else:
        states[record.key.id] = after
    return before
