"""Converts between Spark's DDL and Arrow types, without PySpark, whose parser needs a JVM."""

import re
from collections.abc import Callable
from typing import Final

import pyarrow as pa

from exactlog.pipeline.typed.shapes import DECIMAL_DIGITS_MAX
from exactlog.pipeline.typed.value_schema import DDL_HINT, ValueSchemaError, members_of, quote, top_level_parts

_NAMES: Final = {
    pa.bool_(): ("boolean",),
    pa.int8(): ("tinyint", "byte"),
    pa.int16(): ("smallint", "short"),
    pa.int32(): ("int", "integer"),
    pa.int64(): ("bigint", "long"),
    pa.float32(): ("float", "real"),
    pa.float64(): ("double",),
    pa.string(): ("string",),
    pa.binary(): ("binary",),
    pa.date32(): ("date",),
    pa.timestamp("us", "UTC"): ("timestamp", "timestamp_ltz"),
    pa.timestamp("us"): ("timestamp_ntz",),
}
"""The names of each scalar type. Spark prints the first."""
_SCALARS: Final = {name: data_type for data_type, names in _NAMES.items() for name in names}
_DECIMAL: Final = re.compile(
    r"(?:decimal|dec|numeric)\s*(?:\(\s*(?P<precision>\d{1,9})\s*(?:,\s*(?P<scale>\d{1,9})\s*)?\))?"
)
_PRECISION_DEFAULT: Final = 10
_NESTED: Final = re.compile(r"(?P<kind>\w+)\s*<(?P<inner>.*)>", re.DOTALL)
_ATTRIBUTES: Final = re.compile(
    r"""(?:\s+not\s+null|\s+comment\s*(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"))+$""", re.IGNORECASE
)


def parse_fields(ddl: str) -> list[pa.Field]:
    """Parse a list of fields, such as `id BIGINT, name STRING`. All are nullable. Raises `ValueSchemaError`."""
    return [pa.field(name, parse_type(_ATTRIBUTES.sub("", text))) for name, text in members_of(ddl)]


def parse_type(ddl: str) -> pa.DataType:
    """Return the Arrow type that Spark uses for a type. Raises `ValueSchemaError`."""
    text = ddl.strip()
    if text.lower() in _SCALARS:
        return _SCALARS[text.lower()]
    if decimal := _DECIMAL.fullmatch(text.lower()):
        precision = int(decimal["precision"] or _PRECISION_DEFAULT)
        scale = int(decimal["scale"] or 0)
        if max(scale, 1) <= precision <= DECIMAL_DIGITS_MAX:
            return pa.decimal128(precision, scale)
    if nested := _NESTED.fullmatch(text):
        match nested["kind"].lower(), list(top_level_parts(nested["inner"].strip())):
            case "array", [element]:
                return pa.list_(pa.field("element", parse_type(element)))
            case "map", [key, item]:
                return pa.map_(parse_type(key), parse_type(item))
            case "struct", [""]:
                return pa.struct([])
            case "struct", _:
                return pa.struct(parse_fields(nested["inner"]))
            case _:
                pass
    raise ValueSchemaError(f"the value schema has the invalid or unsupported type {text!r}", hint=DDL_HINT)


def ddl_type(data_type: pa.DataType, *, spell: Callable[[str], str] = quote) -> str:
    """Print a type as DDL. `spell` prints the name of a field."""
    if pa.types.is_struct(data_type):
        members = (f"{spell(field.name)}:{ddl_type(field.type, spell=spell)}" for field in data_type)
        return f"struct<{','.join(members)}>"
    if pa.types.is_map(data_type):
        return f"map<{ddl_type(data_type.key_type, spell=spell)},{ddl_type(data_type.item_type, spell=spell)}>"
    if pa.types.is_list(data_type):
        return f"array<{ddl_type(data_type.value_type, spell=spell)}>"
    if pa.types.is_decimal(data_type):
        return f"decimal({data_type.precision},{data_type.scale})"
    return _NAMES.get(data_type, (str(data_type),))[0]


def type_name(data_type: pa.DataType) -> str:
    """Print a type as Spark's `simpleString` does."""
    return ddl_type(data_type, spell=str)
