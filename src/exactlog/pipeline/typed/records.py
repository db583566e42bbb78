"""Decodes and infers the values of records. This is the entry point of reads, views and exports."""

from collections.abc import Iterator
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.advice import advise_cell, advise_columns, shortened
from exactlog.pipeline.typed.cells import dump
from exactlog.pipeline.typed.debezium import Change, ChangeReader
from exactlog.pipeline.typed.decode import ValueDecoder
from exactlog.pipeline.typed.infer import widen
from exactlog.pipeline.typed.json_objects import load_object, select_objects
from exactlog.pipeline.typed.shapes import Fields, shape_ddl
from exactlog.pipeline.typed.types_header_format import declarations_in, parse_declaration
from exactlog.pipeline.typed.value_conventions import ValueFormat


class TypedRows(NamedTuple):
    """Decoded values.

    Attributes:
        columns: one column for each field.
        corrupt: the column `_corrupt_record`, which has the record's whole value if a part of it did not fit.
        is_deleted: whether the record is a tombstone or a change event that deletes a row.
    """

    columns: list[pa.Array]
    corrupt: pa.Array
    is_deleted: pa.Array


class RecordDecoder:
    """Decodes the values of records into the fields of a schema. Raises `ValueSchemaError` for an unsupported type."""

    def __init__(self, schema: pa.Schema, value_format: ValueFormat, *, is_inferred: bool) -> None:
        self._format = value_format
        self._values = ValueDecoder(schema, value_format, is_exact=is_inferred)
        self._changes = None if value_format.unwrap is None else ChangeReader(None if is_inferred else schema)

    def decode(self, values: pa.Array) -> TypedRows:
        """Return one row for each value."""
        if self._changes is None:
            columns, is_corrupt = self._values.decode(values)
            return TypedRows(columns, pc.if_else(is_corrupt, values, None), values.is_null())
        changes = [self._changes.read(value) for value in values.to_pylist()]
        columns, is_corrupt = self._values.decode(_rows_of(changes))
        is_deleted = pa.array([change.is_deleted for change in changes], pa.bool_())
        is_corrupt = pc.or_(is_corrupt, pa.array([change.problem is not None for change in changes], pa.bool_()))
        return TypedRows(columns, pc.if_else(is_corrupt, values, None), is_deleted)

    def explain(self, value: bytes) -> str:
        """Show a corrupt value, say why it does not fit, and name the option that may help."""
        change = Change(value) if self._changes is None else self._changes.read(value)
        shown = shortened((change.row or value).decode(errors="backslashreplace"))
        found = load_object(change.row or b"")
        if change.problem is not None or found is None:
            return f"{shown} ({shortened(change.problem or 'it is not one JSON object in UTF-8')})"
        for field in self._values.misfits(found):
            cell = found[field.name]
            reason = shortened(f"field {field.name} has {dump(cell)}, which does not fit {_type_name(field.type)}")
            is_time = pa.types.is_timestamp(field.type)
            advice = advise_cell(cell, self._format, is_time=is_time) if isinstance(cell, str) else None
            return f"{shown} ({reason}{f'; {advice}' if advice else ''})"
        return shown


def infer_fields(fields: Fields, values: pa.Array, headers: pa.Array, value_format: ValueFormat) -> None:
    """Widen `fields` in place so that they cover the records."""
    if value_format.unwrap is None:
        declarations = declarations_in(headers)
    else:
        changes = list(map(ChangeReader().read, values.to_pylist()))
        values, declarations = _rows_of(changes), pa.array([change.declaration for change in changes], pa.binary())
    for declaration in pc.unique(declarations).to_pylist():
        mask = declarations.is_null() if declaration is None else pc.equal(declarations, declaration)
        some = values if mask.true_count == len(values) else values.filter(mask)
        widen(fields, some, value_format, declared=parse_declaration(declaration or b""))


def advise_fields(fields: Fields, sample: pa.Array, value_format: ValueFormat) -> Iterator[str]:
    """Yield advice about the inferred STRING fields whose sampled values look like numbers or dates."""
    if value_format.unwrap is not None:
        changes = map(ChangeReader().read, sample.to_pylist())
        if any(change.row is not None and change.declaration is None for change in changes):
            yield (
                "the change events have no schema, so dates stay numbers and decimals stay base64 text; give their "
                "types with --schema, or set value.converter.schemas.enable=true"
            )
        return
    objects = list(filter(None, map(load_object, select_objects(sample)[1].to_pylist())))
    columns = {
        name: [cell for found in objects if isinstance(cell := found.get(name), str)]
        for name, shape in fields.items()
        if not isinstance(shape, dict | list) and shape_ddl(shape) == "string"
    }
    yield from map(shortened, advise_columns(columns, value_format))


def _rows_of(changes: list[Change]) -> pa.Array:
    return pa.array([change.row for change in changes], pa.binary())


def _type_name(data_type: pa.DataType) -> str:
    from pyspark.sql.pandas.types import from_arrow_type  # noqa: PLC0415  optional dependency

    return str(from_arrow_type(data_type, prefer_timestamp_ntz=True).simpleString())
