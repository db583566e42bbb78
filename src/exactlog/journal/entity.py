"""Loads an entity's state from its snapshot and events, for `Journal.for_writing`."""

import logging
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress
from typing import Any, Generic, TypeVar

from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.errors import JournalInputError, SnapshotMissing
from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import NO_STREAM, Expectation
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from exactlog.journal.event_record import event_record_of
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.view import JournalView

_log = logging.getLogger(__name__)

State = TypeVar("State")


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


async def load_entity(
    key: JournalKey, parts: Parts, fold: Fold, *, allow_deleted: bool
) -> tuple[Entity[Any], Expectation]:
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
    async for _, folded in _states(key, parts, fold, view, allow_deleted=allow_deleted):
        state = folded
    return Entity(state, found.seq_nr), Expectation(seq_nr=SeqNr(found.seq_nr), record_id=found.record_id)


async def folded_to(key: JournalKey, parts: Parts, view: JournalView, state: object) -> int | None:
    """Return the number of the last event that went into a state, by repeating this process's last load.

    Return None if that cannot be determined: the entity was not loaded here, or not with this type of state.

    Raises:
        JournalInputError: no prefix of the journal folds to this state.
    """
    fold = parts.folds.get(key)
    if fold is None or not isinstance(state, type(fold.initial())):
        return None
    with suppress(SnapshotMissing):  # the caller may be replacing the missing snapshot
        matches = [seq_nr async for seq_nr, folded in _states(key, parts, fold, view) if folded == state and seq_nr]
        if not matches:
            raise JournalInputError(
                f"journal {key}: cannot determine which events this state includes, because replaying them gives "
                "another state",
                hint="pass seq_nr, the number of the last event in the state (entity.seq_nr after for_writing)",
            )
        return matches[-1]
    return None


async def _states(
    key: JournalKey, parts: Parts, fold: Fold, view: JournalView, *, allow_deleted: bool = False
) -> AsyncIterator[tuple[int, object]]:
    """Yield (seq_nr, state) for the newest usable snapshot or the initial state, and then after each later event."""
    found = view.state
    assert found is not None
    seq_nr, state = await _starting_point(key, parts, found, fold.initial())
    if seq_nr < found.delete_to and not allow_deleted:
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
