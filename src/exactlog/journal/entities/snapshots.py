"""Finds the snapshots that still mean what they meant when they were taken.

A snapshot is *outdated* if it has another revision than the caller's, or if the class of its state has changed shape
since. Loading from it could give another state than the events do, so it is skipped.
"""

import logging
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

import msgspec

from exactlog.core.journal.actions import Delete
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey
from exactlog.core.journal.payload import JsonPayload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.snapshot_metadata_format import SnapshotMetadata, decode_snapshot_metadata
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from exactlog.journal.encoding.state_shape import shape_of
from exactlog.journal.encoding.typed_events import EventCodec
from exactlog.journal.event_record import Snapshot
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import JournalView
from exactlog.journal.scans.retained_actions import retained_actions
from exactlog.journal.store_ports import ScrubbableStore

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
) -> AsyncIterator[StoredSnapshot]:
    """Yield a journal's snapshots up to an event, newest first, except outdated and unreadable ones."""
    while to_seq_nr >= SEQ_NR_MIN:
        row = await parts.store.latest_snapshot(
            key, record_id=journal.record_id, to_seq_nr=to_seq_nr, to_timestamp_ms=to_timestamp_ms
        )
        if row is None:
            return
        to_seq_nr = row.seq_nr - 1
        try:
            stored = decode_snapshot(row, parts.codec)
        except DecodeError as error:
            _log.warning("journal %s: skipping snapshot %d, which cannot be decoded: %s", key, row.seq_nr, error)
            continue
        if stored.recorded.revision == revision and _has_same_shape(stored, row, parts.codec):
            yield stored
        else:
            _log.info("journal %s: skipping snapshot %d, whose revision or class has changed", key, row.seq_nr)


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
    async for record in retained_actions(parts, key, view):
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
