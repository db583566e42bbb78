"""Loads an entity's state from its snapshot and events, for `Journal.for_writing`."""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Final, Generic, TypeVar

from exactlog.core.journal.actions import Append
from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.errors import HeadLost, JournalInputError, SnapshotMissing
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import NO_STREAM, Expectation
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqNr, SeqRange, record_id_of
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import JournalState
from exactlog.journal.encoding.value_difference import first_difference
from exactlog.journal.entities.snapshots import current_snapshots
from exactlog.journal.event_record import event_record_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.view import JournalView

State = TypeVar("State")

_SAMPLED_EVENTS: Final = 100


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
        expire_after: set it to give the journal a time to live. Like any append, one without it clears the expiry.
    """

    def __init__(self, state: State, seq_nr: int | None, encode: Callable[[object], NewEvent] | None = None) -> None:
        self.state = state
        self.seq_nr = seq_nr
        self.appended: Appended | None = None
        self.metadata: object = None
        self.headers: Mapping[str, str] = NO_HEADERS
        self.expire_after: ExpireAfter | timedelta | str | int | None = None
        self._encode = encode
        self._events: list[object] = []
        self._encoded: list[NewEvent] = []
        self._is_closed = False

    @property
    def events(self) -> tuple[object, ...]:
        """The events that will be appended."""
        return tuple(self._events)

    def append(self, *events: object) -> None:
        """Queue events, one for each argument. They are appended as they are now when the block ends without an error.

        Raises:
            JournalInputError: the block has ended, an argument is a collection of events, or an event would not be read
                back equal. No event of this call is queued.
        """
        if self._is_closed:
            raise JournalInputError(
                "cannot append to an entity after its for_writing block has ended",
                hint="move the call into the block, or load the entity again",
            )
        for event in events:
            if isinstance(event, list | tuple | set | frozenset | Iterator):
                raise JournalInputError(
                    f"an entity's append takes each event as an argument, not a {type(event).__name__} of them",
                    hint="write append(*events); for one event that is a list, write append(Envelope(event))",
                )
        if self._encode is not None:
            self._encoded += [self._encode(event) for event in events]
        self._events += events

    def close(self) -> list[NewEvent]:
        """Reject further appends, and return the encoded events. `for_writing` calls this when its block ends."""
        self._is_closed = True
        return self._encoded


async def load_entity(
    key: JournalKey, parts: Parts, fold: Fold, encode: Callable[[object, object], NewEvent]
) -> tuple[Entity[Any], Expectation]:
    """Return the current entity, and the expectation that an append decided from it must carry.

    `encode` is called with the entity's state and an event.

    Raises:
        SnapshotMissing: early events are deleted, and no usable snapshot covers them.
    """
    view = await parts.views.load(key)
    found = view.state
    parts.remember_fold(key, fold)
    if found is None:
        initial = fold.initial()
        return Entity(initial, None, partial(encode, initial)), NO_STREAM
    state = None
    async for _, folded in _states(key, parts, fold, view):
        state = folded
    expect = Expectation(seq_nr=SeqNr(found.seq_nr), record_id=found.record_id)
    return Entity(state, found.seq_nr, partial(encode, state)), expect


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


async def differs_from_events(key: JournalKey, parts: Parts, view: JournalView, state: object, seq_nr: int) -> bool:
    """Return True if repeating this process's last load up to an event certainly gives another state."""
    fold = parts.folds.get(key)
    if fold is None:
        return False
    try:
        async with closing(_states(key, parts, fold, view)) as states:
            async for number, folded in states:
                if number == seq_nr:
                    return first_difference(state, folded, is_exact=False) is not None
    except SnapshotMissing:  # the caller may be replacing the missing snapshot
        return False
    return False


async def changes_state_in_place(key: JournalKey, parts: Parts, view: JournalView) -> bool:
    """Return True if the `evolve` of this process's last load changes the state that it is given."""
    fold = parts.folds.get(key)
    if fold is None:
        return False
    # A SnapshotMissing means that the events cannot be replayed, and a JournalInputError that a state has no encoding.
    with suppress(SnapshotMissing, JournalInputError):
        async with closing(_states(key, parts, fold, view)) as states:
            first, state = await anext(states)
            payload = parts.codec.encode(state)
            async for seq_nr, following in states:
                if parts.codec.encode(state) != payload:
                    return True
                if seq_nr - first >= _SAMPLED_EVENTS:
                    break
                state, payload = following, parts.codec.encode(following)
    return False


async def _states(key: JournalKey, parts: Parts, fold: Fold, view: JournalView) -> AsyncIterator[tuple[int, object]]:
    """Yield (seq_nr, state) for the newest usable snapshot or the initial state, and then after each later event."""
    found = view.state
    assert found is not None
    seq_nr, state = await _starting_point(key, parts, found, fold)
    if seq_nr < found.delete_to and not fold.allow_deleted and not await _has_first_event(key, parts, view, found):
        raise SnapshotMissing(
            f"cannot load journal {key}: events {seq_nr + 1} to {found.delete_to} are deleted, and the store has no "
            f"{type(state).__name__} snapshot of the current revision and shape that includes them",
            hint="open the store that has the snapshot, or call copy_snapshots with it, and list the state's class in "
            "events=[...]; after a change to the class or revision, convert latest_snapshot(include_outdated=True) "
            "and save it again; or pass allow_deleted=True if the state does not depend on the deleted events",
        )
    yield seq_nr, state
    if seq_nr < found.seq_nr:
        async for row in parts.reader.read_view(key, view, SeqRange(SeqNr(seq_nr + 1), SEQ_NR_MAX)):
            state = fold.evolve(state, event_record_of(key, row, parts.codec, is_strict=True, state=state).event)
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


async def _starting_point(key: JournalKey, parts: Parts, found: JournalState, fold: Fold) -> tuple[int, object]:
    """Return the number and state of the newest snapshot to load from, or 0 and the initial state."""
    initial = fold.initial()
    snapshots = current_snapshots(parts, key, found, revision=fold.revision, to_seq_nr=found.seq_nr)
    async with closing(snapshots):
        async for snapshot, recorded in snapshots:
            state = snapshot.state
            if not isinstance(state, type(initial)) or (recorded.shape is not None and isinstance(state, dict)):
                continue
            # An unchecked state may have changed when it was stored, and a dict may predate a key. The events are
            # always right, so such a snapshot is used only if some of them are deleted.
            is_doubtful = not recorded.is_checked or (isinstance(state, dict) and not state.keys() >= initial.keys())
            if is_doubtful and not found.delete_to:
                break
            return snapshot.seq_nr, state
    return 0, initial
