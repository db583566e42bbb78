"""The record header `exactlog.types`, which declares the types that a JSON value cannot show.

docs/formats/types_header_format.md describes it.
"""

from functools import lru_cache
from typing import Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.codec.types_header_format import FORMAT_VERSION, HEADER_NAME, declare
from exactlog.pipeline.typed.encode import has_variant
from exactlog.pipeline.typed.infer import DEPTH_MAX
from exactlog.pipeline.typed.json_objects import leaves
from exactlog.pipeline.typed.shapes import DECIMAL_DIGITS_MAX, Fields, MapOf, Shape, shape_of_ddl
from exactlog.type_preparation import prepared

_MAP: Final = "map"
_EVIDENT: Final = frozenset({"bigint", "string", "boolean"})
_HEADERS: Final = pa.list_(pa.struct([("name", pa.string()), ("value", pa.binary())]))


def types_header(rows: pa.RecordBatch) -> pa.Array:
    """Build the column `headers`, which declares the types that inference would not find in the JSON of these rows."""
    types = {}
    for name, column in zip(rows.schema.names, rows.columns, strict=True):
        if has_variant(column.type):  # Only its JSON shows its type.
            continue
        scalars = list(leaves(column))
        declared = _declared(column.type, has_nanos=any(map(_has_nanos, scalars)))
        if not _is_evident(declared) or any(map(_has_type_but_no_value, scalars)):
            types[name] = declared
    return header_column(declare(types), len(rows))


def header_column(declaration: bytes | None, count: int) -> pa.Array:
    """Build the column `headers` for records that share a declaration."""
    return pa.array([declaration and [(HEADER_NAME, declaration)]], _HEADERS).take(pa.repeat(0, count))


def declarations_in(headers: pa.Array) -> pa.Array:
    """Return the declaration of each record, or NULL if it has none."""
    names, values = headers.flatten().flatten()
    is_ours = pc.equal(names, HEADER_NAME)
    rows = pc.list_parent_indices(headers).filter(is_ours)
    return values.filter(is_ours).take(pc.index_in(pa.array(range(len(headers)), pa.int64()), rows))


@lru_cache(maxsize=64)
def parse_declaration(declaration: bytes) -> Fields:
    """Decode a header's value, which the caller must not change. A field with an unknown type is left to inference."""
    try:
        types = msgspec.json.decode(declaration, type=prepared(dict[str, object]))
    except msgspec.DecodeError, RecursionError, UnicodeError:
        return {}
    if isinstance(version := types.get("v"), int):  # In the short form, a field named v has a type, never a number.
        fields = types.get("fields")
        types = fields if version == FORMAT_VERSION and isinstance(fields, dict) else {}
    return {name: shape for name, declared in types.items() if (shape := _shape(declared, depth=1)) is not None}


def _shape(declared: object, *, depth: int) -> Shape:
    match declared:
        case str():
            return shape_of_ddl(declared)
        case dict() if depth < DEPTH_MAX:
            members = {name: _shape(member, depth=depth + 1) for name, member in declared.items()}
            return None if None in members.values() else members
        case [element] if depth < DEPTH_MAX and (shape := _shape(element, depth=depth + 1)) is not None:
            return [shape]
        case ["map", item] if depth < DEPTH_MAX and (shape := _shape(item, depth=depth + 1)) is not None:
            return MapOf(shape)
        case _:
            return None


def _declared(data_type: pa.DataType, *, has_nanos: bool) -> object:
    types = pa.types
    if types.is_dictionary(data_type):
        return _declared(data_type.value_type, has_nanos=has_nanos)
    if isinstance(data_type, pa.BaseExtensionType) and data_type.extension_name != "arrow.uuid":
        return _declared(data_type.storage_type, has_nanos=has_nanos)
    if types.is_struct(data_type):
        return {field.name: _declared(field.type, has_nanos=has_nanos) for field in data_type}
    if types.is_map(data_type):
        return [_MAP, _declared(data_type.item_type, has_nanos=has_nanos)]
    if types.is_nested(data_type):
        return [_declared(data_type.value_type, has_nanos=has_nanos)]
    if types.is_timestamp(data_type) and not has_nanos:  # Spark's times have microseconds, so only text keeps more.
        return "timestamp_ntz" if data_type.tz is None else "timestamp"
    return _scalar_ddl(data_type)


def _scalar_ddl(data_type: pa.DataType) -> str:
    types = pa.types
    if types.is_decimal(data_type) and data_type.precision <= DECIMAL_DIGITS_MAX:
        return f"decimal({data_type.precision},{data_type.scale})"
    kinds = {
        "decimal(20,0)": (types.is_uint64,),
        "bigint": (types.is_integer,),
        "double": (types.is_float64,),
        "float": (types.is_floating,),
        "boolean": (types.is_boolean,),
        "date": (types.is_date,),
        "binary": (types.is_binary, types.is_large_binary, types.is_binary_view, types.is_fixed_size_binary),
    }
    return next((ddl for ddl, checks in kinds.items() if any(check(data_type) for check in checks)), "string")


def _has_nanos(column: pa.Array) -> bool:
    if not pa.types.is_timestamp(column.type) or column.type.unit != "ns":
        return False
    return bool((column.drop_null().cast(pa.int64()).to_numpy() % 1000).any())


def _has_type_but_no_value(column: pa.Array) -> bool:
    return column.null_count == len(column) and not pa.types.is_null(column.type)


def _is_evident(declared: object) -> bool:
    if isinstance(declared, dict):
        return all(map(_is_evident, declared.values()))
    return len(declared) == 1 and _is_evident(declared[0]) if isinstance(declared, list) else declared in _EVIDENT
