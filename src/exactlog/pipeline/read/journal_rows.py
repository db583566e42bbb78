"""Builds the rows of `unwrap=journal`. Each event becomes a `value`, which the usual typed decoder then reads."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec
import pyarrow as pa

from exactlog.core.journal.commands import own_headers
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.payload import JsonPayload
from exactlog.journal.encoding.stored_fields import CLASS_FIELD, TYPE_FIELD, UNSET_FIELD
from exactlog.journal.encoding.upcasting import REVISION_FIELD
from exactlog.pipeline.read.arrow_rows import GATHERED_BYTES_MAX, ROWS_MAX
from exactlog.pipeline.read.journal_events import JournalEvent
from exactlog.pipeline.read.record_columns import microseconds_of
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.typed.value_schema import log_column_name
from exactlog.type_preparation import prepared

_OWN_MEMBER: Final = '"exactlog.'
_decode_members: Final = msgspec.json.Decoder(prepared(dict[str, msgspec.Raw])).decode
_decode_revision: Final = msgspec.json.Decoder(prepared(int)).decode

_CELLS: Final[Mapping[str, Callable[[EventRow], object]]] = {
    "seq_nr": lambda row: row.event.seq_nr,
    "tags": lambda row: sorted(row.event.tags) if row.event.tags else (),
    "event_id": lambda row: row.event_id,
    "metadata": lambda row: row.metadata.header_data,
    "headers": lambda row: list(own_headers(row.headers).items()) if row.headers else (),
    "offset": lambda row: row.place.offset,
    "timestamp": lambda row: microseconds_of(row.timestamp_ms),
}


def event_batches(piece: Slice, events: Iterable[JournalEvent], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    """Yield the events of a slice as non-empty record batches, within the limits of a plain read's."""
    gathered: list[JournalEvent] = []
    size = 0
    for event in events:
        gathered.append(event)
        size += _size_of(event[1])
        if len(gathered) >= ROWS_MAX or size >= GATHERED_BYTES_MAX:
            yield _batch(piece, gathered, schema)
            gathered = []
            size = 0
    if gathered:
        yield _batch(piece, gathered, schema)


def _size_of(row: EventRow) -> int:
    payload = row.event.payload
    size = len(row.metadata.header_data or "") + (0 if payload is None else len(payload.content))
    return size + sum(map(len, row.headers.values())) if row.headers else size


def _batch(piece: Slice, events: Sequence[JournalEvent], schema: pa.Schema) -> pa.RecordBatch:
    journal_ids, rows = zip(*events, strict=True)
    values, revisions = zip(*map(_value_and_revision, rows), strict=True)
    columns: dict[str, Sequence[object]] = {
        "journal_id": journal_ids,
        "key": journal_ids,
        "value": values,
        "class_revision": revisions,
        "topic": [piece.topic] * len(rows),
        "partition": [piece.partition] * len(rows),
    }
    columns |= {name: list(map(_CELLS[name], rows)) for name in schema.names if name in _CELLS}
    return pa.RecordBatch.from_pydict(columns, schema=schema)


def _value_and_revision(row: EventRow) -> tuple[str | bytes | None, int]:
    """Return an event without the members that the journal's codec added for itself, and its class's revision."""
    payload = row.event.payload
    if payload is None:
        return None, 1
    if not isinstance(payload, JsonPayload) or _OWN_MEMBER not in payload.content:
        return payload.content, 1
    try:
        members = _decode_members(payload.content)
        revision = _decode_revision(members.pop(REVISION_FIELD, b"1"))
    except msgspec.DecodeError:  # The codec did not write this for a class, so all of it is the user's.
        return payload.content, 1
    members.pop(UNSET_FIELD, None)
    if CLASS_FIELD in members:  # The class has its own field `type`.
        members[log_column_name(TYPE_FIELD, members)] = members.pop(CLASS_FIELD)
    return msgspec.json.encode(members), revision
