"""Converts raw values to JSON that loses no digit.

Decimals are numbers with all their digits, bytes are base64, dates and times are ISO 8601, and NaN and the infinities
are strings. A union of several types is an object with one member.
"""

import math
import struct
from base64 import b64encode
from collections.abc import Callable
from datetime import date, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

import msgspec

from exactlog.schemas.values.value_types import INTEGER_RANGES, NANOS, ListOf, MapOf, Record, Scalar, ValueType

EPOCH_DAY: Final = date(1970, 1, 1)
DAY_NANOS: Final = 86_400 * NANOS
BAD_VALUE: Final = (ValueError, ArithmeticError, RecursionError)
"""The errors for a raw value that its type does not allow, or that JSON cannot show."""

_SINGLE: Final = struct.Struct("<f")
_encode: Final = msgspec.json.Encoder().encode


def json_text(value_type: ValueType, value: object) -> bytes:
    """Return the compact JSON of a raw value. Raises one of `BAD_VALUE`."""
    return _encode(_json_form(value_type, value, _scalar_form))


def display_text(value_type: ValueType, value: object) -> bytes:
    """Return JSON in which a scalar that is out of range, such as a date after 9999, keeps its stored number."""
    return _encode(_json_form(value_type, value, _scalar_or_stored))


def scalar_text(scalar: Scalar, value: Any) -> str:  # noqa: ANN401, C901  one case for each kind
    """Return a raw value as text, without quotes. Raises one of `BAD_VALUE`."""
    match scalar.kind:
        case "string":
            return str(value)
        case "enum":
            return _symbol(scalar, value)
        case "bytes":
            return b64encode(value).decode()
        case "uuid":
            return str(UUID(bytes=value))
        case "decimal":
            return f"{decimal_of(scalar, value):f}"
        case "date":
            return (EPOCH_DAY + timedelta(days=value)).isoformat()
        case "time":
            return _clock(value * scalar.unit)
        case "timestamp" | "local_timestamp":
            days, nanos = divmod(value * scalar.unit, DAY_NANOS)
            zone = "Z" if scalar.kind == "timestamp" else ""
            return f"{(EPOCH_DAY + timedelta(days=days)).isoformat()}T{_clock(nanos)}{zone}"
        case "float" | "double":
            return _float_text(value, is_single=scalar.kind == "float")
        case kind if kind in INTEGER_RANGES and value not in INTEGER_RANGES[kind]:
            raise ValueError(f"{value} is out of the range of {kind}")
        case _:
            return _encode(value).decode()


def decimal_of(scalar: Scalar, value: bytes) -> Decimal:
    """Return the number that a raw decimal stands for. Raises `ValueError`."""
    if not value:
        raise ValueError("a decimal has no bytes")
    return Decimal(f"{int.from_bytes(value, signed=True)}E{-scalar.scale}")


def _json_form(value_type: ValueType, value: Any, form: Callable[[Scalar, Any], object]) -> object:  # noqa: ANN401
    if value is None:
        return None
    match value_type:
        case Scalar():
            return form(value_type, value)
        case Record():
            return {f.name: _json_form(f.type, value[f.name], form) for f in value_type.fields if f.name in value}
        case ListOf():
            return [_json_form(value_type.item, item, form) for item in value]
        case MapOf():
            return {key: _json_form(value_type.item, item, form) for key, item in dict(value).items()}


def _scalar_form(scalar: Scalar, value: Any) -> object:  # noqa: ANN401  the type determines the value's type
    kind = scalar.kind
    text = scalar_text(scalar, value)
    is_finite = kind in {"float", "double"} and math.isfinite(value)
    is_bare = is_finite or kind in INTEGER_RANGES or kind in {"decimal", "boolean", "json"}
    return msgspec.Raw(text.encode()) if is_bare else text


def _scalar_or_stored(scalar: Scalar, value: object) -> object:
    if scalar.kind in {"string", "int", "long", "boolean"} or isinstance(value, msgspec.Raw):
        return value
    try:
        return _scalar_form(scalar, value)
    except BAD_VALUE:
        return value


@lru_cache(maxsize=256)
def _symbols(symbols: tuple[tuple[int, str], ...]) -> dict[int, str]:
    return dict(reversed(symbols))  # The first name of a number counts.


def _symbol(scalar: Scalar, number: int) -> str:
    name = _symbols(scalar.symbols).get(number)
    if name is None and not scalar.is_open:
        raise ValueError(f"the enum has no symbol number {number}")
    return str(number) if name is None else name


def _float_text(number: float, *, is_single: bool) -> str:
    if not math.isfinite(number):
        return str(Decimal(number))
    for digits in range(1, 10) if is_single else ():
        short = float(f"{number:.{digits}g}")
        if abs(short) < 3.4028235e38 and _SINGLE.pack(short) == _SINGLE.pack(number):
            return repr(short)
    return repr(number)


def _clock(nanos: int) -> str:
    """Print a time of day. A database's TIME may also be negative or above 24 hours."""
    seconds, fraction = divmod(abs(nanos), NANOS)
    clock = f"{'-' * (nanos < 0)}{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}"
    return clock + f".{fraction:09d}".rstrip("0").rstrip(".")
