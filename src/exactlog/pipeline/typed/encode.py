"""Encodes typed Arrow rows as JSON objects, a whole column at a time.

NULL is written as `null`. Dates and times are ISO 8601, binary is base64, and NaN and the infinities are strings, as in
Spark's `to_json`. A VARIANT is the JSON that it holds.
"""

import json
from base64 import b64encode
from collections.abc import Collection, Iterable
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.typed.text_columns import content_of, nullified
from exactlog.type_preparation import prepared

_NON_FINITE: Final = {"nan": '"NaN"', "inf": '"Infinity"', "-inf": '"-Infinity"'}
_ESCAPED: Final = b'\\"' + bytes(range(0x20))
"""The backslash comes first, because the other escapes add one."""


class UnencodableTypeError(ExactlogError):
    """A column or one of its cells cannot be written as JSON or Avro."""

    code = "invalid-columns"


def encode_rows(batch: pa.RecordBatch, *, key_column: str | None, literals: Collection[str] = ()) -> pa.RecordBatch:
    """Return `key` and `value` for typed rows. The key column is also a field of the value.

    Args:
        literals: the columns of text that is already JSON.
    """
    fields = zip(batch.schema.names, batch.columns, strict=True)
    key = pa.nulls(batch.num_rows, pa.binary()) if key_column is None else _key(batch.column(key_column), key_column)
    return pa.RecordBatch.from_pydict(
        {"key": key, "value": _objects(fields, batch.num_rows, literals).cast(pa.binary())}
    )


def check_encodable(schema: pa.Schema) -> None:
    """Raise `UnencodableTypeError` if a column cannot be encoded."""
    _objects([(field.name, pa.nulls(1, field.type)) for field in schema], 1)


def has_variant(data_type: pa.DataType) -> bool:
    """Return whether a type is or contains Spark's VARIANT."""
    return _is_variant(data_type) or any(has_variant(data_type.field(n).type) for n in range(data_type.num_fields))


def _is_variant(data_type: pa.DataType) -> bool:
    """Recognize the struct in which Spark passes the two binary parts of a VARIANT."""
    return pa.types.is_struct(data_type) and any(b"variant" in (field.metadata or {}) for field in data_type)


def _variants(column: pa.Array, name: str) -> pa.Array:
    from pyspark.sql.types import VariantVal  # noqa: PLC0415  only Spark has this type

    try:
        texts = [None if parts is None else VariantVal(**parts).toJson() for parts in column.to_pylist()]
        for text in filter(None, texts):
            # PySpark prints NaN and the infinities without quotes.
            msgspec.json.decode(text, type=prepared(msgspec.Raw))
    except (ValueError, OverflowError) as error:
        raise UnencodableTypeError(
            f"column {name} has a VARIANT that cannot be written as JSON: {error}", hint="Convert it with to_json."
        ) from error
    return pa.array(texts, pa.string())


def _member_names(keys: pa.Array, name: str) -> pa.Array:
    try:
        return _key(keys, name).cast(pa.string())
    except pa.ArrowInvalid as error:
        raise UnencodableTypeError(
            f"column {name} has a map key that is not UTF-8", hint="Convert the keys with transform_keys and base64."
        ) from error


def _key(column: pa.Array, name: str) -> pa.Array:
    """Return text and binary as they are, and any other value as its JSON without quotes."""
    if pa.types.is_dictionary(column.type):
        column = column.dictionary_decode()
    if not (_is_text(column.type) or _is_bytes(column.type)):
        column = nullified(pc.ascii_trim(_encode(column, name), '"'), column.is_null())
    return column.cast(pa.binary())


def _objects(fields: Iterable[tuple[str, pa.Array]], count: int, literals: Collection[str] = ()) -> pa.Array:
    parts: list[str | pa.Array] = []
    names = set()
    for name, column in fields:
        if name in names:
            raise UnencodableTypeError(f"a struct has two fields named {name}", hint="Rename one of them.")
        names.add(name)
        text = column.fill_null("null") if name in literals else _encode(column, name)
        parts += [f"{',' if parts else ''}{json.dumps(name, ensure_ascii=False)}:", text]
    return _join("{", *parts, "}") if parts else pa.repeat("{}", count)


def _encode(column: pa.Array, name: str) -> pa.Array:
    """Return the JSON text of each entry."""
    types, data_type = pa.types, column.type
    if types.is_dictionary(data_type):
        return _encode(column.dictionary_decode(), name)
    if isinstance(data_type, pa.BaseExtensionType) and data_type.extension_name != "arrow.uuid":
        return _encode(column.storage, name)
    if _is_variant(data_type):
        text = _variants(column, name)
    elif types.is_struct(data_type):
        members = zip((field.name for field in data_type), column.flatten(), strict=True)
        text = nullified(_objects(members, len(column)), column.is_null())
    elif types.is_map(data_type):
        entries = column.cast(pa.list_(pa.struct([data_type.key_field, data_type.item_field])))
        keys, items = entries.flatten().flatten()
        pairs = _join(_quote(_member_names(keys, name)), ":", _encode(items, name))
        text = _join("{", _join_lists(entries, pairs), "}")
    elif types.is_list(data_type) or types.is_large_list(data_type) or types.is_fixed_size_list(data_type):
        text = _join("[", _join_lists(column, _encode(column.flatten(), name)), "]")
    else:
        text = _encode_scalars(column, name)
    return text.fill_null("null")


def _encode_scalars(column: pa.Array, name: str) -> pa.Array:
    types, data_type = pa.types, column.type
    if _is_text(data_type):
        return _quote(column.cast(pa.string()))
    if types.is_floating(data_type):
        return _floats(column)
    if any(check(data_type) for check in (types.is_integer, types.is_boolean, types.is_decimal, types.is_null)):
        return column.cast(pa.string())
    if types.is_timestamp(data_type) or types.is_date(data_type) or types.is_time(data_type):
        if types.is_timestamp(data_type) and data_type.tz is not None:
            text = _utc_times(column)
        else:
            text = column.cast(pa.string())
        return _join('"', pc.replace_substring(text, " ", "T"), '"')
    if _is_bytes(data_type) or isinstance(data_type, pa.BaseExtensionType):  # Arrow cannot print these.
        show = (lambda value: b64encode(value).decode()) if _is_bytes(data_type) else str
        return pa.array([None if value is None else f'"{show(value)}"' for value in column.to_pylist()], pa.string())
    raise UnencodableTypeError(
        f"column {name} has the type {data_type}, which cannot be written as JSON", hint="Cast it to a string."
    )


def _utc_times(column: pa.Array) -> pa.Array:
    """Print times without their zone, which is many times faster, unless a year does not have four digits."""
    unit = column.type.unit
    text = column.cast(pa.timestamp(unit)).cast(pa.string())
    if pc.match_substring_regex(text, "^[0-9]{4}-").false_count:
        return column.cast(pa.timestamp(unit, "UTC")).cast(pa.string())
    return _join(text, "Z")


def _floats(column: pa.Array) -> pa.Array:
    """Print a whole number with `.0`, so that its type can be inferred again."""
    text = pc.replace_substring_regex(column.cast(pa.string()), r"^(-?[0-9]+)$", r"\1.0")
    special = pa.array(_NON_FINITE.values()).take(pc.index_in(text, pa.array(_NON_FINITE.keys())))
    return pc.coalesce(special, text)


def _quote(text: pa.Array) -> pa.Array:
    content = content_of(text)
    for character in (chr(byte) for byte in _ESCAPED if byte in content):
        text = pc.replace_substring(text, character, json.dumps(character)[1:-1])
    return _join('"', text, '"')


def _join_lists(lists: pa.Array, items: pa.Array) -> pa.Array:
    """Join the items of each list with commas. `items` holds the text of `lists.flatten()`."""
    lengths = pc.list_value_length(lists).fill_null(0).to_numpy(zero_copy_only=False)
    offsets = np.concatenate(([0], np.cumsum(lengths))).astype(np.int32)
    return pc.binary_join(pa.ListArray.from_arrays(offsets, items, mask=lists.is_null()), ",")


def _join(*parts: str | pa.Array) -> pa.Array:
    """Concatenate row by row. The result is NULL where a part is."""
    return pc.binary_join_element_wise(*parts, "")


def _is_text(data_type: pa.DataType) -> bool:
    return data_type in {pa.string(), pa.large_string(), pa.string_view()}


def _is_bytes(data_type: pa.DataType) -> bool:
    return data_type in {pa.binary(), pa.large_binary(), pa.binary_view()} or pa.types.is_fixed_size_binary(data_type)
