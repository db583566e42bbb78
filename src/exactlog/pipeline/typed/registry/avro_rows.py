"""Writes typed rows as Avro: derives a schema from their columns, and encodes the JSON that `encode` makes of them."""

import json
import re
from typing import Final

import pyarrow as pa

from exactlog.core.model.errors import EncodeError
from exactlog.pipeline.typed.encode import UnencodableTypeError, has_variant
from exactlog.schemas.values.registration import Encoder

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_UNITS: Final = {"s": "millis", "ms": "millis", "us": "micros", "ns": "nanos"}
_RECORD_NAME: Final = "topLevelRecord"  # as in Spark's `to_avro`


def avro_schema_of(schema: pa.Schema) -> str:
    """Return a record in which every field is optional, so that added and removed columns are compatible changes.

    Raises:
        UnencodableTypeError: Avro does not allow a column's name or type.
    """
    if variants := [field.name for field in schema if has_variant(field.type)]:
        raise UnencodableTypeError(
            f"column {variants[0]} has the type variant, from which no Avro type follows",
            hint="Cast it to a struct, or convert it with to_json.",
        )
    return json.dumps(_avro_type(pa.struct(schema), _RECORD_NAME), separators=(",", ":"))


def with_avro_values(records: pa.RecordBatch, encoder: Encoder) -> pa.RecordBatch:
    """Replace the JSON in the column `value` by Avro. Raises `UnencodableTypeError` if a row does not fit."""
    try:
        values = [encoder.encode(text, is_json=True) for text in records.column("value").to_pylist()]
    except EncodeError as error:
        raise UnencodableTypeError(f"a row does not fit the Avro schema: {error}") from error
    return records.set_column(records.schema.get_field_index("value"), "value", pa.array(values, pa.binary()))


def _avro_type(data_type: pa.DataType, path: str) -> object:
    types = pa.types
    if types.is_struct(data_type):
        if unfit := [name for name in data_type.names if not _NAME.fullmatch(name)]:
            raise UnencodableTypeError(
                f"Avro does not allow the field name {unfit[0]!r}",
                hint="Rename it. A name has ASCII letters, digits and _, and does not start with a digit.",
            )
        fields = [{"name": f.name, "type": _optional(f.type, f"{path}.{f.name}"), "default": None} for f in data_type]
        return {"type": "record", "name": path, "fields": fields}
    if types.is_map(data_type):
        return {"type": "map", "values": _optional(data_type.item_type, path)}
    if types.is_dictionary(data_type):
        return _avro_type(data_type.value_type, path)
    if types.is_nested(data_type):
        return {"type": "array", "items": _optional(data_type.value_type, path)}
    if isinstance(data_type, pa.BaseExtensionType):
        return "string" if data_type.extension_name == "arrow.uuid" else _avro_type(data_type.storage_type, path)
    return _scalar_type(pa.decimal128(20, 0) if data_type == pa.uint64() else data_type, path)


def _optional(data_type: pa.DataType, path: str) -> list[object]:
    return ["null", _avro_type(data_type, path)]


def _scalar_type(data_type: pa.DataType, path: str) -> object:
    types = pa.types
    if types.is_decimal(data_type):
        return {"type": "bytes", "logicalType": "decimal", "precision": data_type.precision, "scale": data_type.scale}
    if types.is_timestamp(data_type):
        return {"type": "long", "logicalType": f"{'' if data_type.tz else 'local-'}timestamp-{_UNITS[data_type.unit]}"}
    if types.is_date(data_type) or types.is_time(data_type):
        is_date = types.is_date(data_type)
        return {"type": "int" if is_date else "long", "logicalType": "date" if is_date else "time-micros"}
    if types.is_integer(data_type):
        return "long" if data_type.bit_width == 64 or data_type == pa.uint32() else "int"
    if types.is_floating(data_type):
        return "double" if data_type == pa.float64() else "float"
    for word, name in (("bool", "boolean"), ("string", "string"), ("null", "string"), ("binary", "bytes")):
        if word in str(data_type):
            return name
    raise UnencodableTypeError(f"Avro has no type for {path.partition('.')[2]}, which is {data_type}")
