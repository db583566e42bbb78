"""Decodes keys or values that name their schemas into columns.

A batch is split by writer schema, each group is decoded with its own schema, and the rows return to their order. A bad
payload or an id that the registry definitely lacks makes a row corrupt. Any other failure of the registry is raised.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.model.errors import DecodeError
from exactlog.core.schemas.framing import ID_BYTES, KEY_ID_HEADER, VALUE_ID_HEADER
from exactlog.pipeline.typed.advice import shortened
from exactlog.pipeline.typed.cells import MISFITS, CellRules
from exactlog.pipeline.typed.debezium import EVENT_FACTS, ChosenRow, choose_row
from exactlog.pipeline.typed.decode import convert_cells
from exactlog.pipeline.typed.json_objects import by_halves, has_data
from exactlog.pipeline.typed.json_rows import JsonRows, Rows, no_column_reason
from exactlog.pipeline.typed.registry.columns import WRAPPER, missing_fields, row_type
from exactlog.pipeline.typed.registry.fast_paths import fast_path
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.registry.raw_cells import OtherSpelling, RawCells
from exactlog.pipeline.typed.registry.raw_columns import convert_member
from exactlog.pipeline.typed.spelling_search import values_at
from exactlog.pipeline.typed.spellings import other_spelling_reason
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.schemas.values.resolver import Framed, Resolver, UnknownIdError, WriterName, has_schema_id
from exactlog.schemas.values.value_types import Record, Scalar
from exactlog.schemas.values.writers import Writer, decode_to_json


class PayloadDecoder(Protocol):
    """Decodes the payloads of one format or schema. `JsonRows` documents the methods."""

    def rows(self, values: pa.Array) -> Rows: ...

    def explain(self, value: bytes) -> str: ...


class Group(NamedTuple):
    """The rows of a batch that have one writer schema, and their payloads."""

    framed: Framed
    indexes: np.ndarray
    payloads: pa.Array


def id_headers(headers: pa.Array, *, is_key: bool) -> pa.Array:
    """Return each record's last header that names the schema of its key or value, or NULL."""
    headers = headers.combine_chunks() if isinstance(headers, pa.ChunkedArray) else headers
    names, contents = headers.flatten().flatten()
    matches = np.flatnonzero(np.asarray(pc.equal(names, KEY_ID_HEADER if is_key else VALUE_ID_HEADER), np.bool_))
    last = np.full(len(headers), -1)
    if len(matches):
        np.maximum.at(last, np.asarray(pc.list_parent_indices(headers))[matches], matches)
    return contents.take(pa.array(last, mask=last < 0))


def groups_of(resolver: Resolver, values: pa.Array, headers: pa.Array) -> Iterator[Group]:
    """Split values by writer schema. A value without a known schema is in no group. `headers` are the id headers."""
    is_prefixed = pc.and_(headers.is_null(), pc.starts_with(values, b"\0"))
    for mask, frames in ((is_prefixed, values), (pc.and_(headers.is_valid(), values.is_valid()), headers)):
        indexes = np.flatnonzero(np.asarray(mask.fill_null(fill_value=False), np.bool_))
        rest = frames if len(indexes) == len(frames) else frames.take(indexes)
        while len(indexes):
            first, framed = rest[0].as_py(), None
            try:
                framed = resolver.locate(first, None if frames is values else first)
                matches = pc.starts_with(rest, framed.frame)
            except DecodeError as error:
                is_unknown = isinstance(error, UnknownIdError) and first.startswith(b"\0")
                matches = pc.starts_with(rest, first[:ID_BYTES]) if is_unknown else pc.equal(rest, first)
            is_taken = np.asarray(matches, np.bool_)
            if framed is not None:
                some = values if is_taken.sum() == len(values) else values.take(indexes[is_taken])
                payloads = pc.binary_replace_slice(some, 0, len(framed.frame), b"") if frames is values else some
                yield Group(framed, indexes[is_taken], payloads)
            indexes, rest = indexes[~is_taken], rest.filter(pc.invert(matches))


class FramedDecoder:
    """Decodes keys or values into the fields of a schema. Its methods take the records' column of headers.

    Args:
        is_derived: whether the schema came from the registry. Otherwise content without a schema id is read as JSON.
        marks_unknown: whether content is corrupt if it has a field that the schema lacks.

    Attributes:
        dropped: the fields that the writers' schemas had and the planned columns lack.
    """

    def __init__(
        self,
        schema: pa.Schema,
        value_format: ValueFormat,
        plan: RegistryPlan,
        *,
        is_key: bool,
        is_derived: bool,
        marks_unknown: bool = False,
    ) -> None:
        self.dropped: dict[str, None] = {}
        self._schema, self._cells = schema, RawCells(CellRules(value_format, is_exact=is_derived))
        self._resolver, self._planned = Resolver(plan.open_lookup().find), plan.key if is_key else plan.value
        self._json = JsonRows(schema, value_format, is_inferred=is_derived, marks_unknown=marks_unknown)
        self._takes_plain_json, self._marks_unknown = not is_derived, marks_unknown
        self._is_key, self._unwraps = is_key, value_format.unwrap is not None
        self._decoders: dict[WriterName, PayloadDecoder] = {}

    def rows(self, values: pa.Array, record_headers: pa.Array) -> Rows:
        """Return one row for each value."""
        headers = id_headers(record_headers, is_key=self._is_key)
        groups = list(groups_of(self._resolver, values, headers))
        parts = [self._decoder(group.framed).rows(group.payloads) for group in groups]
        if len(groups) == 1 and len(groups[0].indexes) == len(values):
            return parts[0]
        is_left = np.ones(len(values), np.bool_)
        for group in groups:
            is_left[group.indexes] = False
        left = values.filter(is_left)
        is_bad = left.is_valid()
        if self._takes_plain_json:  # A prefix is never valid JSON, but a payload with an id header may be.
            is_bad = pc.and_(is_bad, headers.filter(is_left).is_valid())
        parts.append(self._json.rows(pc.if_else(is_bad, b"", left)))
        order = np.argsort(np.concatenate([*(group.indexes for group in groups), np.flatnonzero(is_left)]))
        return _concatenated(parts, lambda column: column.take(order))

    def explain(self, value: bytes, record_headers: pa.Array) -> str:
        """Show the corrupt value of one record, and say why it does not fit."""
        header = id_headers(record_headers, is_key=self._is_key)[0].as_py()
        if self._takes_plain_json and not has_schema_id(value, header):
            return self._json.explain(value)
        try:
            framed, payload = self._resolver.open(value, header)
            return self._decoder(framed).explain(payload)
        except DecodeError as error:
            return f"{shortened(value.decode(errors='backslashreplace'))} ({error})"

    def _decoder(self, framed: Framed) -> PayloadDecoder:
        if framed.name not in self._decoders:
            writer, row = framed.writer, row_type(framed.writer.type, unwraps=self._unwraps)
            missing = []
            if self._planned is not None and row is not None and not self._takes_plain_json:
                missing = missing_fields(self._planned, row)
            self.dropped |= dict.fromkeys(missing)
            if writer.format != "JSON":
                binary = _BinaryDecoder(writer, self._schema, self._cells, self._planned)
                self._decoders[framed.name] = _Marked(binary, missing) if missing and self._marks_unknown else binary
            else:
                self._decoders[framed.name] = _Wrapped(self._json) if row and row.names == WRAPPER else self._json
        return self._decoders[framed.name]


class _Wrapped(NamedTuple):
    """Decodes JSON that is not an object into the column `value`."""

    json: PayloadDecoder

    def rows(self, values: pa.Array) -> Rows:
        return self.json.rows(pc.binary_join_element_wise(b'{"value":', values, b"}", b""))

    def explain(self, value: bytes) -> str:
        return self.json.explain(b'{"value":%b}' % value)


class _Marked(NamedTuple):
    """Marks every payload of a writer schema as corrupt, because some of its fields have no column."""

    binary: PayloadDecoder
    missing: Sequence[str]

    def rows(self, values: pa.Array) -> Rows:
        return self.binary.rows(values)._replace(is_corrupt=values.is_valid())

    def explain(self, value: bytes) -> str:
        return f"{self.binary.explain(value)} ({no_column_reason(self.missing)})"


class _BinaryDecoder:
    """Decodes the Avro or Protobuf payloads of one writer schema."""

    def __init__(self, writer: Writer, schema: pa.Schema, cells: RawCells, planned: Record | None) -> None:
        self._writer, self._schema, self._cells = writer, schema, cells
        self._unwraps = cells.rules.format.unwrap is not None
        self._row = row_type(writer.type, unwraps=self._unwraps)
        self._members = cells.members(self._row or Record(), list(schema), planned)
        self._spellings = list(cells.other_spellings(self._row or Record(), pa.struct(schema), planned))
        # Only Python finds out which rows have data in a field with another spelling.
        self._fast = None if self._unwraps or self._spellings else fast_path(writer)

    def rows(self, values: pa.Array) -> Rows:
        ranges = [(values, None)] if self._fast is None else by_halves(values, self._fast)
        parts = [self._with_python(some) if raw is None else self._with_arrow(raw) for some, raw in ranges]
        return parts[0] if len(parts) == 1 else _concatenated(parts, lambda column: column)

    def explain(self, value: bytes) -> str:
        raw = self._read(value)
        shown = shortened(value.decode(errors="backslashreplace"))
        with suppress(DecodeError):
            shown = shortened(decode_to_json(self._writer, value).decode())
        if raw.problem is not None or raw.row is None:
            return f"{shown} ({raw.problem})"
        for field, (written, _, convert) in zip(self._schema, self._members, strict=True):
            if convert_cells(convert, [raw.row.get(written.name) if written else None])[1][0]:
                has_nanos = written is not None and isinstance(written.type, Scalar) and written.type.unit == 1
                advice = "; to drop digits below a microsecond, pass --timestamp-format epoch-micros" * has_nanos
                return f"{shown} (field {field.name} does not fit its column{advice})"
        if spelling := self._other_spelling(raw):
            return f"{shown} ({other_spelling_reason(spelling.column, str(spelling.written[-1]))})"
        return f"{shown} ({raw.facts.unsent_reason})" if raw.facts.unsent else shown

    def _other_spelling(self, raw: ChosenRow) -> OtherSpelling | None:
        return next((each for each in self._spellings if any(map(has_data, values_at(raw.row, each.written)))), None)

    def _read(self, payload: bytes) -> ChosenRow:
        try:
            value: Any = self._writer.decode(payload)
        except DecodeError as error:
            return ChosenRow(None, problem=str(error))
        if self._row is None:
            return ChosenRow(None, problem="its schema is not that of a Debezium change event")
        if not self._unwraps:
            return ChosenRow({"value": value} if self._row.names == WRAPPER else value)
        if value is None:
            return ChosenRow(None, is_deleted=True)
        return choose_row(value, {})

    def _with_python(self, payloads: pa.Array) -> Rows:
        raws = [self._read(payload) for payload in payloads.to_pylist()]
        is_corrupt = np.array([raw.problem is not None for raw in raws], np.bool_)
        if self._spellings:
            is_corrupt |= np.array([self._other_spelling(raw) is not None for raw in raws], np.bool_)
        rows = [raw.row for raw in raws if raw.row is not None]
        has_row = np.array([raw.row is not None for raw in raws], np.bool_)
        columns = []
        for field, (written, _, convert) in zip(self._schema, self._members, strict=True):
            name = "" if written is None else written.name
            cells, is_misfit = convert_cells(convert, [row.get(name) for row in rows])
            columns.append(pa.array(cells, field.type))
            is_corrupt[has_row] |= is_misfit
        if len(rows) < len(raws):
            positions = pa.array(np.cumsum(has_row) - 1, mask=~has_row)
            columns = [column.take(positions) for column in columns]
        events = pa.array([raw.facts for raw in raws], EVENT_FACTS) if self._unwraps else None
        return Rows(columns, pa.array(is_corrupt), pa.array([raw.is_deleted for raw in raws], pa.bool_()), events)

    def _with_arrow(self, rows: pa.StructArray) -> Rows:
        is_corrupt, columns = np.zeros(len(rows), np.bool_), []
        for field, member in zip(self._schema, self._members, strict=True):
            try:
                columns.append(convert_member(self._cells, rows, member, field.type))
            except MISFITS:
                raws = [None] * len(rows) if member.written is None else rows.field(member.written.name).to_pylist()
                cells, is_misfit = convert_cells(member.convert, raws)
                columns.append(pa.array(cells, field.type))
                is_corrupt |= is_misfit
        return Rows(columns, pa.array(is_corrupt), pa.array(np.zeros(len(rows), np.bool_)))


def _concatenated(parts: Sequence[Rows], arrange: Callable[[pa.Array], pa.Array]) -> Rows:
    flat = ([*part.columns, part.is_corrupt, part.is_deleted] for part in parts)
    *columns, is_corrupt, is_deleted = (arrange(pa.concat_arrays(arrays)) for arrays in zip(*flat, strict=True))
    events = None if parts[0].events is None else arrange(pa.concat_arrays([part.events for part in parts]))
    return Rows(columns, is_corrupt, is_deleted, events)
