"""Decodes JSON values into typed Arrow columns.

The rules are those of Spark's PERMISSIVE mode: a missing field is NULL, an unknown field is dropped, and a field of the
wrong type is NULL and marks the value as corrupt. In addition, a top-level number or boolean may be quoted, because the
cells of a CSV file are text. An empty string is then NULL.

Arrow parses everything that it can. The few values around one that it rejects are rewritten by `repair` and parsed
again, so Arrow converts every value and the result of a row does not depend on its neighbors.
"""

import re
from typing import Final, NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.json_objects import (
    Number,
    by_halves,
    load_object,
    parse_objects,
    reject_large_scales,
    select_objects,
)
from exactlog.pipeline.typed.repair import quoted_pattern, repair
from exactlog.pipeline.typed.value_schema import ValueSchemaError

_SHORT_INTEGER: Final = re.compile(r"-?[0-9]{1,18}")
_DECIMAL256_DIGITS: Final = 76


class Decoded(NamedTuple):
    """The columns of the fields, and a mask of the corrupt values."""

    columns: list[pa.Array]
    is_corrupt: pa.Array

    def corrupt_values(self, values: pa.Array) -> pa.Array:
        """Build `_corrupt_record` from the decoded values."""
        return pc.if_else(self.is_corrupt, values, None)


class ValueDecoder:
    """Decodes binary values into the fields of a schema. Raises `ValueSchemaError` for an unsupported type."""

    def __init__(self, schema: pa.Schema) -> None:
        self._schema = schema
        self._standard = pa.schema([(field.name, _parsed_type(field.type, field.name)) for field in schema])
        self._observed = dict(zip(self._standard.names, self._standard.types, strict=True))

    def decode(self, values: pa.Array) -> Decoded:
        """Return one row for each value. A NULL value has NULL fields and is not corrupt."""
        mask, objects = select_objects(values)
        ranges = list(by_halves(objects, self._parse_as_observed))
        if len(objects) == len(values) and len(ranges) == 1 and ranges[0][1] is not None:
            return ranges[0][1]
        parts = [decoded for _, decoded in ranges if decoded is not None]
        is_parsed = np.repeat([decoded is not None for _, decoded in ranges], [len(some) for some, _ in ranges])
        rejected = [value for some, decoded in ranges if decoded is None for value in some.to_pylist()]
        parts += self._parse_repaired(rejected)
        # The parts hold the parsed rows, then the repaired ones, then one row for all values that are not objects.
        parts.append(self._corrupt_rows(1))
        rows = np.flatnonzero(mask.to_numpy(zero_copy_only=False))
        indexes = np.full(len(values), len(rows))
        indexes[rows[np.argsort(~is_parsed.astype(bool), kind="stable")]] = np.arange(len(rows))
        columns = [pa.concat_arrays(arrays).take(indexes) for arrays in zip(*(p.columns for p in parts), strict=True)]
        is_corrupt = pa.concat_arrays([part.is_corrupt for part in parts]).take(indexes)
        return Decoded(columns, pc.and_(is_corrupt, values.is_valid()))

    def _parse_as_observed(self, objects: pa.Array) -> Decoded:
        """Parse values on the assumption that they quote the same fields as the first of them."""
        reject_large_scales(objects, self._schema)
        first = load_object(objects[0].as_py()) or {}
        for field in self._schema:
            value = first.get(field.name)
            if type(value) is str and quoted_pattern(field.type) is not None:
                self._observed[field.name] = pa.string()
            elif isinstance(value, Number) and field.type == pa.string() and _SHORT_INTEGER.fullmatch(value):
                self._observed[field.name] = pa.int64()
            elif value is not None:
                self._observed[field.name] = self._standard.field(field.name).type
        return self._parse(objects, pa.schema(self._observed.items()))

    def _parse_repaired(self, values: list[bytes]) -> list[Decoded]:
        repairs = [repair(value, self._schema) for value in values]
        texts = pa.array([text for text, _ in repairs], pa.binary())
        has_mismatch = pa.array([is_corrupt for _, is_corrupt in repairs], pa.bool_())
        parts, start = [], 0
        for some, decoded in by_halves(texts, lambda objects: self._parse(objects, self._standard), rows_min=1):
            is_corrupt = has_mismatch.slice(start, len(some))
            parts.append(self._corrupt_rows(1) if decoded is None else Decoded(decoded.columns, is_corrupt))
            start += len(some)
        return parts

    def _parse(self, objects: pa.Array, parsed_schema: pa.Schema) -> Decoded:
        table = parse_objects(objects, parsed_schema, unknown="ignore")
        is_corrupt = pa.repeat(False, len(objects))  # noqa: FBT003  a value of the array
        columns = []
        for field, chunks in zip(self._schema, table.columns, strict=True):
            column = chunks.combine_chunks()
            if column.type == pa.string() and (pattern := quoted_pattern(field.type)) is not None:
                fits = pc.match_substring_regex(column, f"^(?:{pattern})$")
                is_corrupt = pc.or_(is_corrupt, pc.and_not(pc.not_equal(column, ""), fits).fill_null(fill_value=False))
                column = pc.if_else(fits, column, None)
            columns.append(_convert(column, field.type))
        return Decoded(columns, is_corrupt)

    def _corrupt_rows(self, count: int) -> Decoded:
        return Decoded([pa.nulls(count, field.type) for field in self._schema], pa.repeat(True, count))  # noqa: FBT003


def _parsed_type(data_type: pa.DataType, name: str) -> pa.DataType:
    """Return the type in which Arrow's reader parses a field. It has no dates or maps."""
    types = pa.types
    if types.is_struct(data_type):
        return pa.struct([(field.name, _parsed_type(field.type, f"{name}.{field.name}")) for field in data_type])
    if types.is_map(data_type) and data_type.key_type == pa.string():
        return pa.list_(pa.struct([("key", pa.string()), ("value", _parsed_type(data_type.item_type, name))]))
    if types.is_list(data_type):
        return pa.list_(_parsed_type(data_type.value_type, name))
    if types.is_date(data_type):
        return pa.timestamp("us")
    if types.is_decimal(data_type):
        # The reader checks no precision, and wraps around when scaling overflows. The cast to the final type checks it.
        return pa.decimal256(_DECIMAL256_DIGITS, data_type.scale)
    if quoted_pattern(data_type) is not None or types.is_string(data_type) or types.is_timestamp(data_type):
        return data_type
    raise ValueSchemaError(
        f"field {name} of the value schema has the unsupported type {data_type}",
        hint="Read it as STRING and convert it in Spark. The keys of a MAP must be strings.",
    )


def _convert(column: pa.Array, data_type: pa.DataType) -> pa.Array:
    """Convert a parsed column to its final type."""
    if column.type == data_type and not pa.types.is_nested(data_type):
        return column
    if pa.types.is_struct(data_type):
        fields = [_convert(child, field.type) for child, field in zip(column.flatten(), data_type, strict=True)]
        return pa.StructArray.from_arrays(fields, fields=list(data_type), mask=column.is_null())
    if pa.types.is_map(data_type):
        keys, items = column.values.flatten()
        if keys.null_count:
            raise pa.ArrowInvalid("an array stands in place of an object")
        items = _convert(items, data_type.item_type)
        return pa.MapArray.from_arrays(column.offsets, keys, items, type=data_type, mask=column.is_null())
    if pa.types.is_list(data_type):
        items = _convert(column.values, data_type.value_type)
        return pa.ListArray.from_arrays(column.offsets, items, type=data_type, mask=column.is_null())
    return column.cast(data_type)
