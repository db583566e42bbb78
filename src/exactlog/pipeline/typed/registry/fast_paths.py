"""Decodes many payloads into Arrow with one call of a compiled library, for the schemas that it reads correctly.

A call fails as a whole if one payload is bad. The reference decoders then decide about the payloads around it.
"""

import json
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.schemas.values.value_types import ListOf, MapOf, Record, ValueType
from exactlog.schemas.values.writers import AvroWriter, Writer

type FastPath = Callable[[pa.Array], pa.StructArray]
"""Returns one row of raw values for each payload, or raises `pa.ArrowInvalid`."""

# pyruhvro ignores bytes after the last field. So each payload gets one more field, which must come back unchanged.
_END_FIELD: Final = "__exactlog_end"
_END_BYTES: Final = bytes.fromhex("d6c9b3e7a1f5dd8b37")
_END_NUMBER: Final = sum((byte & 0x7F) << 7 * index for index, byte in enumerate(_END_BYTES)) >> 1
_RAW_TYPES: Final = {
    "boolean": pa.bool_(),
    "float": pa.float32(),
    "double": pa.float64(),
    "string": pa.string(),
    "bytes": pa.binary(),
    "decimal": pa.binary(),
}


def fast_path(writer: Writer) -> FastPath | None:
    """Return the fast path of a schema, or None if it has none or the library is not installed."""
    with suppress(ImportError):
        if isinstance(writer, AvroWriter):
            return _avro_path(writer)
        if getattr(writer, "is_plain", False):
            return _protobuf_path(writer)
    return None


def _avro_path(writer: AvroWriter) -> FastPath | None:
    import pyruhvro  # type: ignore[import-untyped]  # noqa: PLC0415  optional dependency

    plain = writer.schema.plain
    if not isinstance(writer.type, Record) or not isinstance(plain, dict):
        return None
    try:
        row = pa.struct([*_raw_type(writer.type), (_END_FIELD, pa.int64())])
        fields = [*plain["fields"], {"name": _END_FIELD, "type": "long"}]
        text = json.dumps(_bytes_as_strings(plain | {"fields": fields}))
    except ValueError:
        return None

    def decode(payloads: pa.Array) -> pa.StructArray:
        ended = pc.binary_join_element_wise(payloads, _END_BYTES, b"").to_numpy(zero_copy_only=False).tolist()
        rows = _call(partial(pyruhvro.deserialize_array, ended, text), len(payloads)).view(row)
        rows.validate(full=True)  # The library does not check that strings are UTF-8.
        if pc.equal(rows.field(_END_FIELD), _END_NUMBER).true_count != len(rows):
            raise pa.ArrowInvalid("a payload is shorter or longer than its fields")
        return rows

    return decode


def _raw_type(value_type: ValueType) -> pa.DataType:
    """Return the Arrow type of raw Avro values. Raises `ValueError` for a type that pyruhvro cannot return."""
    match value_type:
        case Record() if value_type.fields and not (value_type.is_union or value_type.is_recursive):
            return pa.struct([(field.name, _raw_type(field.type)) for field in value_type.fields])
        case ListOf():
            return pa.list_(_raw_type(value_type.item))
        case MapOf():
            return pa.map_(pa.string(), _raw_type(value_type.item))
        case Record():
            raise ValueError(value_type)
        case _ if value_type.size is not None or value_type.kind == "json":
            raise ValueError(value_type)
        case _:
            return _RAW_TYPES.get(value_type.kind, pa.int64())


def _bytes_as_strings(node: object) -> object:
    """Replace `bytes`, on which pyruhvro panics, by `string`, which has the same encoding."""
    if isinstance(node, list):
        if len(node) == 1 and not (isinstance(node[0], dict) and "name" in node[0] and "fields" not in node[0]):
            raise ValueError("a union with one branch")
        return [_bytes_as_strings(each) for each in node]
    if isinstance(node, dict):
        return {key: each if key == "name" else _bytes_as_strings(each) for key, each in node.items()}
    return "string" if node == "bytes" else node


def _protobuf_path(writer: Any) -> FastPath:  # noqa: ANN401  importing its class would need the protobuf library
    import ptars  # noqa: PLC0415  optional dependency

    handler = ptars.HandlerPool([writer.descriptor.file]).get_for_message(writer.descriptor)
    # The copy starts at offset 0, whatever the library does with a slice.
    return lambda payloads: _call(partial(handler.array_to_record_batch, pa.concat_arrays([payloads])), len(payloads))


def _call(decode: Callable[[], pa.RecordBatch], count: int) -> pa.StructArray:
    try:
        rows = decode()
    except BaseException as error:
        if not isinstance(error, Exception) and type(error).__name__ != "PanicException":
            raise
        raise pa.ArrowInvalid(str(error)) from error
    if len(rows) != count:
        raise pa.ArrowInvalid("the library returned another number of rows")
    return rows.to_struct_array()
