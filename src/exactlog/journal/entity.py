"""Loads an entity's state from its snapshot and events, for `Journal.for_writing`."""

import logging
from collections.abc import AsyncIterator, Mapping
from typing import Any, Generic, TypeVar

from exactlog.core.journal.actions import Append
from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.errors import HeadLost, JournalInputError, SnapshotMissing
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import NO_STREAM, Expectation
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqNr, SeqRange, record_id_of
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from exactlog.journal.event_record import event_record_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.view import JournalView

_log = logging.getLogger(__name__)

State = TypeVar("State")


class UnmatchedStateError(JournalInputError):
    """The state of a snapshot is not one that the journal's events fold to."""


class Entity(Generic[State]):
    """A loaded entity and the events to append to it.

    Attributes:
        state: the state when it was loaded. `append` does not update it.
        seq_nr: the last event in `state`, or None if the journal does not exist.
        appended: the result of the append. None until the block has ended, and if nothing was appended.
        metadata: set it to give the append metadata.
        headers: set it to give the append record headers.
    """

    def __init__(self, state: State, seq_nr: int | None) -> None:
        self.state = state
        self.seq_nr = seq_nr
        self.appended: Appended | None = None
        self.metadata: object = None
        self.headers: Mapping[str, str] = NO_HEADERS
        self._events: list[object] = []

    @property
    def events(self) -> tuple[object, ...]:
        """The events that will be appended."""
        return tuple(self._events)

    def append(self, *events: object) -> None:
        """Queue events. They are appended when the block ends without an exception."""
        self._events.extend(events)


async def load_entity(key: JournalKey, parts: Parts, fold: Fold) -> tuple[Entity[Any], Expectation]:
    """Return the current entity, and the expectation that an append decided from it must carry.

    Raises:
        SnapshotMissing: early events are deleted, and no usable snapshot covers them.
    """
    view = await parts.views.load(key)
    found = view.state
    parts.remember_fold(key, fold)
    if found is None:
        return Entity(fold.initial(), None), NO_STREAM
    state = None
    async for _, folded in _states(key, parts, fold, view):
        state = folded
    return Entity(state, found.seq_nr), Expectation(seq_nr=SeqNr(found.seq_nr), record_id=found.record_id)


async def folded_to(key: JournalKey, parts: Parts, view: JournalView, state: object) -> int | None:
    """Return the number of the last event that went into a state, by repeating this process's last load.

    Return None if that cannot be determined: the entity was not loaded here, or not with this type of state.

    Raises:
        UnmatchedStateError: no prefix of the journal folds to this state.
    """
    fold = parts.folds.get(key)
    if fold is None:
        return None
    # A class may have no equality, or one that compares only ids. So an equal encoding is the stronger evidence.
    payload, has_equality = parts.codec.encode(state), type(state).__eq__ is not object.__eq__
    same_encoding, equal, is_folded_type = None, None, False
    try:
        async for seq_nr, folded in _states(key, parts, fold, view):
            is_folded_type = is_folded_type or isinstance(state, type(folded))
            if not seq_nr or not isinstance(state, type(folded)) or (has_equality and folded != state):
                continue
            equal = seq_nr if has_equality else None
            if parts.codec.encode(folded) == payload:
                same_encoding = seq_nr
    except SnapshotMissing:  # the caller may be replacing the missing snapshot
        return None
    if is_folded_type and not (same_encoding or equal):
        raise UnmatchedStateError(
            f"journal {key}: cannot determine which events this state includes, because replaying them gives another "
            "state",
            hint="pass seq_nr, the number of the last event in the state (entity.seq_nr after for_writing)",
        )
    return same_encoding or equal


async def _states(key: JournalKey, parts: Parts, fold: Fold, view: JournalView) -> AsyncIterator[tuple[int, object]]:
    """Yield (seq_nr, state) for the newest usable snapshot or the initial state, and then after each later event."""
    found = view.state
    assert found is not None
    seq_nr, state = await _starting_point(key, parts, found, fold.initial())
    if seq_nr < found.delete_to and not fold.allow_deleted and not await _has_first_event(key, parts, view, found):
        raise SnapshotMissing(
            f"cannot load journal {key}: events {seq_nr + 1} to {found.delete_to} are deleted, and the store has no "
            f"readable {type(state).__name__} snapshot that includes them",
            hint="open the store that has the snapshot and list the state's type in events=[...]; or pass "
            "allow_deleted=True if the state does not depend on the deleted events",
        )
    yield seq_nr, state
    if seq_nr < found.seq_nr:
        async for row in parts.reader.read_view(key, view, SeqRange(SeqNr(seq_nr + 1), SEQ_NR_MAX)):
            state = fold.evolve(state, event_record_of(row, parts.codec).event)
            yield row.seq_nr, state


async def _has_first_event(key: JournalKey, parts: Parts, view: JournalView, found: JournalState) -> bool:
    """Return True if the journal certainly still has the event that it started with.

    A journal that starts at event N has the same `delete_to` as one whose events before N were deleted. Only the append
    that created the incarnation shows the difference, so the result is False if the log no longer has that append.
    """
    async with closing(parts.reader.read_view(key, view, SeqRange(SEQ_NR_MIN, SEQ_NR_MAX))) as rows:
        first = await anext(rows, None)
    if first is None or record_id_of(view.topic_partition, first.place.offset) != found.record_id:
        return False
    offsets = OffsetRange(first.place.offset, first.place.offset + 1)
    try:
        actions = [record.action async for record in parts.log.actions(view.topic_partition, offsets, key.id)]
    except HeadLost:
        return False
    return any(isinstance(action, Append) and action.range.first == first.seq_nr for action in actions)


async def _starting_point(key: JournalKey, parts: Parts, found: JournalState, initial: object) -> tuple[int, object]:
    """Return the number and state of the newest snapshot that decodes to the type of `initial`, or (0, initial)."""
    to_seq_nr = found.seq_nr
    while to_seq_nr >= SEQ_NR_MIN:
        row = None
        try:
            row = await parts.store.latest_snapshot(key, record_id=found.record_id, to_seq_nr=to_seq_nr)
            if row is not None and isinstance(snapshot := parts.codec.decode(row.payload), type(initial)):
                return row.seq_nr, snapshot
        except DecodeError as error:
            _log.warning("journal %s: ignoring a snapshot that cannot be decoded: %s", key, error)
        if row is None:
            break
        to_seq_nr = row.seq_nr - 1
    return 0, initial
