"""Checks that a new snapshot has the right number, and holds no erased data."""

from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from exactlog.core.journal.actions import Delete
from exactlog.core.journal.errors import JournalInputError, SnapshotMissing
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.payload import Payload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.state import JournalState
from exactlog.journal.encoding.value_difference import first_difference, shared_part
from exactlog.journal.entities.loading import current_snapshots, replay
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import JournalView
from exactlog.journal.scans.retained_actions import retained_actions
from exactlog.journal.store_ports import ScrubbableStore

_SAMPLED_EVENTS: Final = 100


class SeenStates:
    """The loads, reads and appends of one `Journal` object. The checks repeat this process's last load.

    Attributes:
        seq_nr: the last event up to which it has read or appended without a gap. None before the first call.
    """

    def __init__(self, key: JournalKey, parts: Parts) -> None:
        self.seq_nr: int | None = None
        self._key = key
        self._parts = parts
        self._first_loaded: Expectation | None = None
        self._last_loaded: tuple[object, Expectation] | None = None

    def note_load(self, state: object, loaded_at: Expectation) -> None:
        """Record an entity's state, and the journal's state from which it was loaded."""
        self.seq_nr = loaded_at.seq_nr or 0
        self._first_loaded = self._first_loaded or loaded_at
        self._last_loaded = (state, loaded_at)

    async def number_of(self, state: object, view: JournalView, last_seq_nr: int) -> int:
        """Return the sequence number for a snapshot whose caller did not state one."""
        codec = self._parts.codec
        # A class may have no equality, or one that compares only ids. So an equal encoding is the stronger evidence.
        payload = codec.encode(state)
        has_equality = type(state).__eq__ is not object.__eq__
        same_encoding = equal = None
        is_folded_type = False
        async for seq_nr, folded in self._replay(view):
            is_folded_type = is_folded_type or isinstance(state, type(folded))
            if not seq_nr or not isinstance(state, type(folded)) or (has_equality and folded != state):
                continue
            equal = seq_nr if has_equality else None
            if codec.encode(folded) == payload:
                same_encoding = seq_nr
        if number := same_encoding or equal:
            return number
        if is_folded_type:  # the caller may have adjusted the state
            is_certain = self._first_loaded is not None and self._first_loaded.holds(view.state)
            reason = "replaying them gives another state"
        else:
            is_certain = self.seq_nr in {None, last_seq_nr}
            reason = f"this object has seen events up to {self.seq_nr} and the last one is {last_seq_nr}"
        if not is_certain:
            raise JournalInputError(
                f"journal {self._key}: cannot determine which events this state includes, because {reason}",
                hint="pass seq_nr, the number of the last event in the state (entity.seq_nr after for_writing)",
            )
        return last_seq_nr

    async def fold_of(self, state: object, view: JournalView) -> tuple[str, str] | None:
        """Return the names of the last load's fold, if it turns its initial state into one of this other class."""
        fold = self._parts.folds.get(self._key)
        if fold is None or isinstance(state, type(fold.initial())):
            return None
        classes = {type(folded) async for _, folded in self._replay(view)}
        # There are none if the load has failed, and the caller is replacing the missing snapshot.
        return fold.names() if not classes or type(state) in classes else None

    async def check_number(self, state: object, view: JournalView, seq_nr: int) -> None:
        """Reject the state that this object loaded last if it is saved for another event, or after a purge."""
        if self._last_loaded is None or view.state is None:
            return
        loaded, expect = self._last_loaded
        if state is not loaded or (expect.seq_nr, expect.record_id) == (seq_nr, view.state.record_id):
            return
        is_confirmed = expect.record_id in {None, view.state.record_id}
        async for number, folded in self._replay(view):
            is_confirmed = is_confirmed or number == seq_nr
            if number == seq_nr and first_difference(state, folded, is_exact=False) is not None:
                raise JournalInputError(
                    f"cannot take a snapshot of journal {self._key} at event {seq_nr}: the events give another state "
                    f"than this one, which was loaded at event {expect.seq_nr or 0}",
                    hint="entity.state does not include the events of its own block; pass seq_nr=entity.seq_nr, or "
                    "load the entity again",
                )
        if not is_confirmed:
            raise JournalInputError(
                f"cannot take a snapshot of journal {self._key}: it has been purged since this state was loaded",
                hint="load the entity again",
            )

    async def check_nothing_shared(self, state: object, payload: Payload | None, view: JournalView) -> None:
        """Reject a state that holds one object twice, if a load would copy it and `evolve` could change one copy."""
        shared = shared_part(state)
        if shared is None or shared_part(self._parts.codec.decode(payload)) is not None:
            return
        if await self._evolves_in_place(view):
            raise JournalInputError(
                f"cannot take a snapshot of journal {self._key}: state{shared[0]} and state{shared[1]} are one object, "
                "which a load would turn into two, and evolve changes its state in place",
                hint="keep the object in one place and refer to it by key, or return a new state from evolve",
            )

    async def _evolves_in_place(self, view: JournalView) -> bool:
        encode = self._parts.codec.encode
        with suppress(StopAsyncIteration, JournalInputError):  # there is no replay, or a state has no encoding
            async with closing(self._replay(view)) as states:
                first, state = await anext(states)
                payload = encode(state)
                async for seq_nr, following in states:
                    if encode(state) != payload:
                        return True
                    if seq_nr - first >= _SAMPLED_EVENTS:
                        break
                    state = following
                    payload = encode(state)
        return False

    async def _replay(self, view: JournalView) -> AsyncIterator[tuple[int, object]]:
        if (fold := self._parts.folds.get(self._key)) is not None:
            with suppress(SnapshotMissing):  # the caller may be replacing the missing snapshot
                async for numbered in replay(self._key, self._parts, fold, view):
                    yield numbered


async def check_not_erased(
    parts: Parts, key: JournalKey, view: JournalView, seq_nr: int, *, revision: int | None
) -> None:
    """Reject a new snapshot at an erased event, because its state can hold the erased data.

    A journal's state does not distinguish erased from deleted events, so the log is searched if the event is deleted.
    An outdated snapshot at the last erased event may be replaced, because the entity cannot be loaded without it.
    """
    journal = view.state
    if journal is None or seq_nr > journal.delete_to:
        return
    erased_to = await _erased_to(parts, key, view, journal)
    if seq_nr > erased_to or (seq_nr == erased_to and await _has_outdated(parts, key, journal, seq_nr, revision)):
        return
    raise JournalInputError(
        f"cannot take a snapshot of journal {key} at event {seq_nr}: the events up to {erased_to} are erased, and the "
        "state may hold their data",
        hint="load the entity again, with allow_deleted=True if it has no snapshot, and take one at a later event",
    )


async def remove_if_overtaken(parts: Parts, key: JournalKey, row: SnapshotRow, *, deleted_to: int) -> None:
    """Remove a snapshot that has just been saved, if a purge or an erasure that would remove it ran during the save.

    Args:
        deleted_to: the journal's last deleted event before the save.
    """
    view = await parts.views.load(key)
    journal = view.state
    if journal is not None and journal.record_id == row.record_id:
        has_newly_deleted = journal.delete_to > max(deleted_to, row.seq_nr)
        if not has_newly_deleted or await _erased_to(parts, key, view, journal) <= row.seq_nr:
            return
    store = parts.store
    await store.delete_snapshots(key, from_seq_nr=row.seq_nr, to_seq_nr=row.seq_nr, to_timestamp_ms=row.timestamp_ms)
    if isinstance(store, ScrubbableStore):
        await store.scrub()


async def _erased_to(parts: Parts, key: JournalKey, view: JournalView, journal: JournalState) -> int:
    erased_to = 0
    for record in await retained_actions(parts, key, view):
        action = record.action
        if isinstance(action, Delete) and action.erase and action.expect.record_id == journal.record_id:
            erased_to = max(erased_to, action.to)
    return erased_to


async def _has_outdated(
    parts: Parts, key: JournalKey, journal: JournalState, seq_nr: int, revision: int | None
) -> bool:
    row = await parts.store.latest_snapshot(key, record_id=journal.record_id, to_seq_nr=seq_nr)
    if row is None or row.seq_nr != seq_nr:
        return False
    async with closing(current_snapshots(parts, key, journal, revision=revision, to_seq_nr=seq_nr)) as snapshots:
        current = await anext(snapshots, None)
    return current is None or current.snapshot.seq_nr != seq_nr
