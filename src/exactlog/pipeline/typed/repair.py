"""Rewrites one JSON value so that Arrow's reader accepts it for a schema. `decode` states the rules."""

import json
import math
import re
from datetime import UTC, datetime, timedelta
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Final

import pyarrow as pa

from exactlog.pipeline.typed.json_objects import Json, Number, load_object

_ISO_START: Final = re.compile(r"[0-9]{4}-?[0-9]{2}-?[0-9]{2}(?:[Tt ]|$)")
"""Python accepts any character after the date, so it would read the epoch time 1701011200000 as a day in 1701."""


def quoted_pattern(data_type: pa.DataType) -> str | None:
    """Return the regular expression for a quoted number or boolean of a type, or None for other types."""
    if pa.types.is_integer(data_type):
        return r"-?[0-9]+"
    if pa.types.is_floating(data_type):
        return r"-?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?|NaN|-?Infinity"
    return r"(?i:true|false)" if pa.types.is_boolean(data_type) else None


def repair(value: bytes, schema: pa.Schema) -> tuple[bytes, bool]:
    """Return JSON with only the fields that fit the schema, and whether the value is corrupt."""
    found = load_object(value)
    if found is None:
        return b"{}", True
    members, is_corrupt = {}, False
    for field in schema:
        try:
            members[field.name] = _fit(_unquote(found.get(field.name), field.type), field.type)
        except (ValueError, ArithmeticError, RecursionError):
            is_corrupt = True
    return _object(members).encode(), is_corrupt


def _unquote(value: Json, data_type: pa.DataType) -> Json:
    if type(value) is not str or data_type == pa.string():
        return value
    pattern = quoted_pattern(data_type)
    if pattern is None or not re.fullmatch(pattern, value):
        return value or None
    return value.lower() == "true" if pa.types.is_boolean(data_type) else Number(value)


def _fit(value: Json, data_type: pa.DataType) -> str:
    """Return the JSON text of a value for a type. Raise `ValueError` or `ArithmeticError` if it does not fit."""
    types = pa.types
    if value is None:
        return "null"
    if types.is_struct(data_type) and isinstance(value, dict):
        return _object({field.name: _fit(value.get(field.name), field.type) for field in data_type})
    if types.is_map(data_type) and isinstance(value, dict):
        items = ({"key": json.dumps(key), "value": _fit(item, data_type.item_type)} for key, item in value.items())
        return f"[{','.join(map(_object, items))}]"
    if types.is_list(data_type) and isinstance(value, list):
        return f"[{','.join(_fit(item, data_type.value_type) for item in value)}]"
    if types.is_string(data_type):
        text = value if isinstance(value, str) else _dump(value)
        text.encode()  # This rejects a lone surrogate.
        return json.dumps(text)
    return _fit_scalar(value, data_type)


def _fit_scalar(value: Json, data_type: pa.DataType) -> str:
    types = pa.types
    if types.is_boolean(data_type) and isinstance(value, bool):
        return json.dumps(value)
    if types.is_integer(data_type) and isinstance(value, Number):
        limit = 1 << (data_type.bit_width - 1)
        if -limit <= int(value) < limit:
            return str(int(value))
    if types.is_floating(data_type) and isinstance(value, Number):
        return json.dumps(float(value))
    if types.is_decimal(data_type) and isinstance(value, str) and math.isfinite(float(value)):
        context = Context(prec=data_type.precision, rounding=ROUND_HALF_UP)
        return f"{Decimal(value).quantize(Decimal(1).scaleb(-data_type.scale), context=context):f}"
    if types.is_temporal(data_type) and isinstance(value, str):
        if isinstance(value, Number) and types.is_timestamp(data_type):  # Spark reads an integer as seconds.
            instant = datetime.fromtimestamp(0, UTC) + timedelta(seconds=int(value))
        elif _ISO_START.match(value):
            instant = datetime.fromisoformat(value)
        else:
            raise ValueError(value)
        return json.dumps((instant.astimezone(UTC) if instant.tzinfo else instant).isoformat())
    raise ValueError(value)


def _dump(value: Json) -> str:
    if isinstance(value, dict):
        return _object({name: _dump(member) for name, member in value.items()})
    if isinstance(value, list):
        return f"[{','.join(map(_dump, value))}]"
    return value if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)


def _object(members: dict[str, str]) -> str:
    return "{" + ",".join(f"{json.dumps(name, ensure_ascii=False)}:{text}" for name, text in members.items()) + "}"
