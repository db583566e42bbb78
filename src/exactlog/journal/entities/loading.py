"""Computes an entity's state from its newest usable snapshot and the events after it.

A snapshot is *outdated* if it has another revision than the caller's, if the class of its state has changed shape
since, or if its writer lacked the class of one of its events and the caller has it. Loading from it could give another
state than the events do, so it is skipped.

A snapshot of another fold is skipped too, unless it replaces deleted events. Its fold may then be this one
under an earlier name, and the entity could not be loaded without it.
"""

import logging
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

import msgspec

from exactlog.core.journal.action_fold import incarnation_started_by
from exactlog.core.journal.actions import Append
from exactlog.core.journal.errors import HeadLost, JournalDeleted, JournalInputError, SnapshotMissing
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.payload import JsonPayload
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.snapshot_metadata_format import SnapshotMetadata, decode_snapshot_metadata
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from exactlog.journal.encoding.state_shape import shape_of
from exactlog.journal.encoding.typed_events import EventCodec, TypedEvents
from exactlog.journal.entities.fold_traits import traits_of
from exactlog.journal.entities.snapshot_pruning import NAMESAKES_MAX
from exactlog.journal.event_record import Snapshot, event_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.view import JournalView

_log = logging.getLogger(__name__)


class StoredSnapshot(NamedTuple):
    """A decoded snapshot, with what its writer recorded about the state."""

    snapshot: Snapshot
    recorded: SnapshotMetadata


def decode_snapshot(row: SnapshotRow, codec: EventCodec) -> StoredSnapshot:
    """Decode a row. Raises `DecodeError`."""
    recorded = decode_snapshot_metadata(row.metadata)
    snapshot = Snapshot(
        seq_nr=row.seq_nr,
        state=codec.decode(row.payload),
        timestamp=row.timestamp_ms,
        metadata=None if recorded.data is None else msgspec.json.decode(recorded.data),
        revision=recorded.revision,
    )
    return StoredSnapshot(snapshot, recorded)


async def current_snapshots(
    parts: Parts,
    key: JournalKey,
    journal: JournalState,
    *,
    revision: int | None,
    to_seq_nr: int,
    to_timestamp_ms: int | None = None,
    view: JournalView | None = None,
) -> AsyncIterator[StoredSnapshot]:
    """Yield a journal's snapshots up to an event, newest first, except outdated and unreadable ones.

    A load passes its `view`, so that the next loads need not query a store that has no snapshot at all.
    """
    if view is not None and parts.appender.recent.needs_no_snapshot(key, view):
        return
    while to_seq_nr >= SEQ_NR_MIN:
        row = await parts.store.latest_snapshot(
            key, record_id=journal.record_id, to_seq_nr=to_seq_nr, to_timestamp_ms=to_timestamp_ms
        )
        if row is None:
            if view is not None and to_seq_nr == journal.seq_nr:
                parts.appender.recent.note_no_snapshot(key, view)
            return
        to_seq_nr = row.seq_nr - 1
        try:
            stored = decode_snapshot(row, parts.codec)
        except DecodeError as error:
            _log.warning("journal %s: skipping snapshot %d, which cannot be decoded: %s", key, row.seq_nr, error)
            continue
        if _lacks_listed_class(stored.recorded, parts.codec):
            _log.info("journal %s: skipping snapshot %d, whose writer lacked an event class", key, row.seq_nr)
        elif stored.recorded.revision == revision and _has_same_shape(stored, row, parts.codec):
            yield stored
        else:
            _log.info("journal %s: skipping snapshot %d, whose revision or class has changed", key, row.seq_nr)


async def replay(
    key: JournalKey,
    parts: Parts,
    fold: Fold,
    view: JournalView,
    *,
    to_seq_nr: int = SEQ_NR_MAX,
    dict_types: set[str] | None = None,
) -> AsyncIterator[tuple[int, object]]:
    """Yield (seq_nr, state) for the newest usable snapshot or the initial state, and then after each later event.

    `dict_types` collects the type names of the events that reached `evolve` as dicts, here or in the snapshot's writer.
    """
    found = view.state
    assert found is not None
    last = min(found.seq_nr, to_seq_nr)
    seq_nr, state, unlisted = await _starting_point(key, parts, view, fold, last)
    names = set() if dict_types is None else dict_types
    names.update(unlisted)
    if found.delete_to:  # the events may be erased, and then only the snapshot says which of their names remain
        parts.forget_unlisted(key, found.record_id, to_seq_nr=max(seq_nr, found.delete_to))
    for inherited in unlisted:
        parts.remember_unlisted(key, found.record_id, inherited, seq_nr)
    if seq_nr < found.delete_to and not fold.allow_deleted and not await _has_first_event(key, parts, view, found):
        raise SnapshotMissing(
            f"cannot load journal {key}: events {seq_nr + 1} to {found.delete_to} are deleted, and the store has no "
            f"snapshot that includes them, and that fits this revision and the state's type, {type(state).__name__}",
            hint="If another store has the snapshot, open that store or call copy_snapshots with it, and list the "
            "state's class in events=[...]. If the class or the revision has changed, or the snapshot's writer "
            "lacked an event class, convert latest_snapshot(include_outdated=True) and save it with its seq_nr= and "
            "the new revision=. If the state does not depend on the deleted events, pass allow_deleted=True.",
        )
    yield seq_nr, state
    if seq_nr < last:
        codec = parts.codec
        # Only `events=[dict]` says that no program has classes for these events.
        remembers = isinstance(codec, TypedEvents) and not codec.has_only_dict_events(state_class=None)
        remembered: dict[str, int] = {}
        async for row in parts.appender.recent.read_view(key, view, SeqRange(SeqNr(seq_nr + 1), SeqNr(to_seq_nr))):
            event = event_of(key, row, parts.codec, is_strict=True, state=state)
            if type(event) is dict and isinstance(codec, TypedEvents) and (name := codec.class_name_of(event)):
                if remembered.get(name, SEQ_NR_MAX) < row.seq_nr:  # most events, so this must be quick
                    remembered[name] = row.seq_nr
                elif remembers:
                    remembered = parts.remember_unlisted(key, found.record_id, name, row.seq_nr)
                names.add(name)
            state = fold.evolve(state, event)
            yield row.event.seq_nr, state


def _lacks_listed_class(recorded: SnapshotMetadata, codec: EventCodec) -> bool:
    if not recorded.unlisted or not isinstance(codec, TypedEvents):
        return False
    return not codec.names_of((object,)).isdisjoint(recorded.unlisted)


async def _has_first_event(key: JournalKey, parts: Parts, view: JournalView, found: JournalState) -> bool:
    """Return True if the journal certainly still has the event that it started with.

    A journal that starts at event N has the same `delete_to` as one whose events before N were deleted. Only the append
    that created the incarnation shows the difference, so the result is False if the log no longer has that append.
    """
    async with closing(parts.reader.read_view(key, view, SeqRange(SEQ_NR_MIN, SEQ_NR_MAX))) as rows:
        first = await anext(rows, None)
    if first is None:
        return False
    offsets = OffsetRange(first.place.offset, first.place.offset + 1)
    try:
        records = [record async for record in parts.log.actions(view.topic_partition, offsets, key.id)]
    except HeadLost:
        return False
    actions = [record.action for record in records if incarnation_started_by(record) == found.record_id]
    return any(isinstance(action, Append) and action.range.first == first.seq_nr for action in actions)


async def _starting_point(
    key: JournalKey, parts: Parts, view: JournalView, fold: Fold, to_seq_nr: int
) -> tuple[int, object, tuple[str, ...]]:
    """Return the number, state and unlisted classes of the snapshot to load from, or 0 and the initial state."""
    found = view.state
    assert found is not None
    initial = fold.initial()
    start: tuple[int, object, tuple[str, ...]] = (0, initial, ())
    foreign: list[StoredSnapshot] = []
    snapshots = current_snapshots(parts, key, found, revision=fold.revision, to_seq_nr=to_seq_nr, view=view)
    async with closing(snapshots):
        async for snapshot, recorded in snapshots:
            state = snapshot.state
            if recorded.shape is not None and isinstance(state, dict):  # its class is not listed
                continue
            has_initial_class = isinstance(state, type(initial))
            if not has_initial_class and not _is_of_fold(recorded, fold, found):
                continue
            if _is_foreign(recorded, fold):
                _log.info("journal %s: snapshot %d was taken with another initial or evolve", key, snapshot.seq_nr)
                foreign.append(StoredSnapshot(snapshot, recorded))
                continue
            # An unchecked state may have changed when it was stored, and a dict may predate a key. The events are
            # always right, so such a snapshot is used only if some of them are deleted.
            lacks_key = has_initial_class and isinstance(state, dict) and not state.keys() >= initial.keys()
            if found.delete_to or (recorded.is_checked and not lacks_key):
                start = (snapshot.seq_nr, state, recorded.unlisted)
            break
    if start[0] < found.delete_to:
        await _check_no_snapshot_removed(key, parts, found)
    if foreign and start[0] < found.delete_to and not await _has_first_event(key, parts, view, found):
        covering = [each for each in foreign if each.snapshot.seq_nr >= found.delete_to] or foreign
        snapshot, recorded = next(
            (each for each in covering if _fold_names(each.recorded) == fold.names()), covering[0]
        )
        if _fold_names(recorded) in {each.names() for each in parts.recent_folds(key)} - {fold.names()}:
            _log.warning(  # both are in use, so it is hardly a renamed one
                "journal %s: %s starts from another fold's snapshot, because events are deleted; if the two compute "
                "different states, give them different revisions",
                key,
                fold.names()[1],
            )
        return snapshot.seq_nr, snapshot.state, recorded.unlisted
    if len(foreign) >= NAMESAKES_MAX and not start[0]:
        _warn_if_varying(key, parts, fold, foreign)
    return start


def _warn_if_varying(key: JournalKey, parts: Parts, fold: Fold, skipped: list[StoredSnapshot]) -> None:
    """Log one warning for a fold that has had other traits at each of many snapshots."""
    names = fold.names()
    variants = {recorded.traits for _, recorded in skipped if _fold_names(recorded) == names}
    if len(variants) >= NAMESAKES_MAX and names not in parts.varying_folds:
        parts.varying_folds.add(names)
        _log.warning(
            "journal %s: %s cannot use its snapshots and reads all events, because its initial state or a value that "
            "it captures keeps changing, such as a request id in a method's object; pass a plain function as evolve, "
            "and a constant initial state",
            key,
            names[1],
        )


async def _check_no_snapshot_removed(key: JournalKey, parts: Parts, found: JournalState) -> None:
    """Raise `JournalDeleted` if a later snapshot or a purge may have removed the snapshot that a view needs."""
    newest = await parts.store.latest_snapshot(key, record_id=found.record_id)
    if newest is not None and newest.seq_nr <= found.seq_nr:
        return
    now = (await parts.views.load(key)).state
    is_purged = now is None or now.record_id != found.record_id
    if is_purged or (newest is not None and now != found):
        raise JournalDeleted(f"journal {key}: its snapshot was deleted during a load", hint="load the entity again")


def _is_foreign(recorded: SnapshotMetadata, fold: Fold) -> bool:
    """Return whether a snapshot is known to be of another fold."""
    names = _fold_names(recorded)
    return names is not None and (names != fold.names() or not traits_of(fold).issuperset(recorded.traits))


def _fold_names(recorded: SnapshotMetadata) -> tuple[str, str] | None:
    return recorded.fold if recorded.traits else recorded.automatic


def _is_of_fold(recorded: SnapshotMetadata, fold: Fold, journal: JournalState) -> bool:
    """Return whether a state of another class than the initial one was computed by this fold."""
    if recorded.fold is None:
        return False
    if journal.delete_to and not fold.allow_deleted:  # a renamed `evolve` must not make the entity unloadable
        return recorded.fold[0] == fold.names()[0]
    return recorded.fold == fold.names()


def _has_same_shape(stored: StoredSnapshot, row: SnapshotRow, codec: EventCodec) -> bool:
    state = stored.snapshot.state
    shape = shape_of(type(state))
    if shape is None:  # the reader has no class for it, and gets the stored fields as they are
        return True
    if stored.recorded.shape is not None:
        return stored.recorded.shape == shape
    # An earlier release or the command line wrote it. A new field shows as a name that the stored JSON lacks.
    try:
        again = codec.encode(state)
    except JournalInputError:
        return False
    if not (isinstance(again, JsonPayload) and isinstance(row.payload, JsonPayload)):
        return True
    return set(_field_paths(again.value())) <= set(_field_paths(row.payload.value()))


def _field_paths(value: object, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield path
    if isinstance(value, dict):
        for name, member in value.items():
            yield from _field_paths(member, (*path, name))
    elif isinstance(value, list):
        for item in value:
            yield from _field_paths(item, path)
