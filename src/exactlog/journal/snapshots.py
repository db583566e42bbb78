"""Finds the snapshots that still mean what they meant when they were taken.

A snapshot is *outdated* if it has another revision than the caller's, or if the class of its state has changed shape
since. Loading from it could give another state than the events do, so it is skipped.
"""

import logging
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

import msgspec

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey
from exactlog.core.journal.payload import JsonPayload
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.snapshot_metadata_format import SnapshotMetadata, decode_snapshot_metadata
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from exactlog.journal.event_record import Snapshot
from exactlog.journal.parts import Parts
from exactlog.journal.state_shape import shape_of
from exactlog.journal.typed_events import EventCodec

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
