"""Converts JSON to raw values. The JSON has the form that `json_form` prints.

Nothing is rounded or dropped, except that a float or double is the nearest binary number to a fraction. A number, a
boolean or an empty string for null may be quoted, as in a CSV file.
"""

import json
import math
import re
import struct
from base64 import b64decode
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from exactlog.core.model.errors import EncodeError
from exactlog.schemas.values.json_form import BAD_VALUE, EPOCH_DAY, scalar_text
from exactlog.schemas.values.value_types import INTEGER_RANGES, NANOS, Field, ListOf, MapOf, Record, Scalar, ValueType

_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]{1,3})?")
_CLOCK: Final = r"([01][0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9])(?:\.([0-9]{1,9}))?)?"
_TIMESTAMP: Final = re.compile(rf"([0-9]{{4}}-[0-9]{{2}}-[0-9]{{2}})[T ]{_CLOCK}(Z|[-+][0-9]{{2}}:?[0-9]{{2}})?")
_UNCHANGED: Final = frozenset({(str, "string"), (bool, "boolean")})
_INTEGERS: Final = frozenset({"int", "long"})
_SMALL: Final = INTEGER_RANGES["int"]
_BRANCH_RANKS: Final = {"string": -1, "double": 1, "float": 2}
_COUNT: Final = re.compile(r"-?(?![0-9]{8}$|[0-9]{12}$|[0-9]{14}$)[0-9]+")  # 202401151030 may be a compact time.
_EXPONENT_MAX: Final = 1_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_SHOWN_LENGTH_MAX: Final = 60
_load: Final = json.JSONDecoder(parse_float=Decimal, parse_constant=str).decode


def parse_input(text: bytes, *, is_bare: bool) -> object:
    """Parse JSON, or with `is_bare` take the text as one string. Raises `EncodeError`."""
    try:
        return text.decode() if is_bare else _load(text.decode())
    except BAD_VALUE as error:
        raise EncodeError(f"it is not JSON in UTF-8: {error}") from error


def raw_value(value_type: ValueType, given: object, path: str, *, is_nullable: bool) -> object:
    """Convert parsed JSON. Raises an `EncodeError` that names the field at `path`."""
    keeps_blank = isinstance(value_type, Scalar) and value_type.kind in {"string", "bytes"} and not value_type.is_uuid
    is_blank = given == "" and not keeps_blank and not (isinstance(value_type, Record) and value_type.is_union)
    if is_nullable and (given is None or is_blank):
        return None
    if is_nullable and isinstance(given, dict):
        given = _without_branch_name(value_type, given)
    match value_type, given:
        case Record(is_union=True) as union, _ if given is not None:
            return _branch(union, given, path)
        case Record() as record, dict() as members:
            if unknown := members.keys() - {field.name for field in record.fields}:
                raise EncodeError(f"the schema has no field {member_path(path, min(unknown))}")
            return {field.name: _field(field, members, member_path(path, field.name)) for field in record.fields}
        case ListOf(item, has_nulls), list() as items:
            return [raw_value(item, each, path, is_nullable=has_nulls) for each in items]
        case MapOf(item, has_nulls), dict() as members:
            return {
                key: raw_value(item, each, member_path(path, key), is_nullable=has_nulls)
                for key, each in members.items()
            }
        case Scalar() as scalar, str() | int() | Decimal():
            with suppress(TypeError, *BAD_VALUE):
                return _scalar(scalar, given)
        case _:
            pass
    raise misfit(given, path, _described(value_type))


def misfit(given: object, path: str, expected: str) -> EncodeError:
    """Return the error for a value that its field cannot hold."""
    shown = json.dumps(given, default=str, ensure_ascii=False) if not isinstance(given, Decimal) else str(given)
    where = f"field {path} has" if path else "it is"
    return EncodeError(f"{where} {shown[:_SHOWN_LENGTH_MAX]}, which does not fit {expected}")


def _without_branch_name(value_type: ValueType, given: dict[str, object]) -> object:
    """Unwrap an optional value as Avro's own JSON spells it, such as `{"string": "a"}`.

    Bytes stay wrapped and are rejected, because that JSON has them in Latin-1, which could pass for base64 or a number.
    """
    if len(given) != 1:
        return given
    [(name, inner)] = given.items()
    match value_type:
        case Record(names, fields):
            is_branch = name.rpartition(".")[2] in names and all(field.name != name for field in fields)
        case ListOf():
            is_branch = name == "array"
        case Scalar(kind="date" | "time" | "timestamp" | "local_timestamp"):
            is_branch = name in _INTEGERS
        case Scalar(kind):
            is_branch = kind == "enum" or (name == kind and kind != "bytes")
        case _:
            is_branch = False  # In a map, the name could be a key.
    return inner if is_branch else given


def _field(field: Field, members: dict[str, object], path: str) -> object:
    if field.name in members:
        given = members[field.name]
        kind = field.type.kind if isinstance(field.type, Scalar) and not field.type.is_uuid else None
        if (type(given), kind) in _UNCHANGED or (type(given) is int and given in _SMALL and kind in _INTEGERS):
            return given  # This shortcut for the most common fields makes encoding several times faster.
        return raw_value(field.type, given, path, is_nullable=field.is_nullable)
    if field.default is not None and field.default.value is not None:
        return field.default.value
    if not field.is_nullable:
        raise EncodeError(f"field {path} is missing, and has no default")
    return None


def _branch(union: Record, given: object, path: str) -> object:
    """Take the branch that an object with one member names, or else the first that fits.

    Text prefers a string, and a number takes a float or double only if no exact type holds it.
    """
    for branch in union.fields:
        if isinstance(given, dict) and given.keys() == {branch.name}:
            return {branch.name: raw_value(branch.type, given[branch.name], path, is_nullable=False)}
    for branch in sorted(union.fields, key=lambda each: _BRANCH_RANKS.get(each.name, 0)):
        with suppress(EncodeError):
            return {branch.name: raw_value(branch.type, given, path, is_nullable=False)}
    names = ", ".join(branch.name for branch in union.fields)
    raise EncodeError(f"{f'field {path}' if path else 'it'} fits no branch of its union of {names}")


def _scalar(scalar: Scalar, given: Any) -> object:  # noqa: ANN401  JSON
    """Convert a JSON scalar. Raises `TypeError` or one of `BAD_VALUE`."""
    kind = scalar.kind
    is_count = type(given) is int or (kind != "time" and type(given) is str and _COUNT.fullmatch(given))
    if kind in INTEGER_RANGES or (kind in {"date", "time", "timestamp", "local_timestamp"} and is_count):
        whole = given if type(given) is int else _unscaled(given, 0)
        scalar_text(scalar, whole)  # This rejects a number out of range, and a date after the year 9999.
        return _checked(whole, is_valid=kind == "uint64" or whole in INTEGER_RANGES["long"])
    if kind in {"float", "double"}:
        return _float(given, is_single=kind == "float")
    if kind == "decimal":
        whole = _unscaled(given, scalar.scale)
        _checked(whole, is_valid=len(str(abs(whole))) <= scalar.precision)
        return whole.to_bytes(scalar.size or whole.bit_length() // 8 + 1, signed=True)
    if kind == "boolean":
        return given if type(given) is bool else bool(("false", "true").index(str.lower(given)))
    _checked(given, is_valid=type(given) is str and kind != "json")
    if kind == "bytes":
        content = b64decode(given, validate=True)
        return _checked(content, is_valid=scalar.size in {None, len(content)})
    if kind == "enum":
        return [name for _, name in scalar.symbols].index(given)
    if scalar.is_uuid:
        UUID(given)  # Consumers parse it, and fail on any other text.
    return given if kind == "string" else UUID(given).bytes if kind == "uuid" else _time(scalar, given)


def _checked(value: object, *, is_valid: bool) -> object:
    if not is_valid:
        raise ValueError(value)
    return value


def _number(given: object) -> Decimal:
    if isinstance(given, bool) or (isinstance(given, str) and not _NUMBER.fullmatch(given.strip())):
        raise ValueError(given)
    return Decimal(given)  # type: ignore[arg-type]


def _unscaled(given: object, scale: int) -> int:
    number = _number(given)
    _checked(number, is_valid=abs(number.adjusted()) <= _EXPONENT_MAX)
    numerator, denominator = number.as_integer_ratio()
    whole, rest = divmod(numerator * 10**scale, denominator)
    _checked(number, is_valid=not rest)
    return int(whole)


def _float(given: object, *, is_single: bool) -> object:
    if given in {"NaN", "Infinity", "-Infinity"}:
        return float(str(given))
    number = _number(given)
    nearest = struct.unpack("<f", struct.pack("<f", float(number)))[0] if is_single else float(number)
    _checked(nearest, is_valid=nearest == number or not str(given).strip().lstrip("+-").isdigit())
    return _checked(nearest, is_valid=math.isfinite(nearest) and bool(nearest) == bool(number))


def _time(scalar: Scalar, text: str) -> object:
    """Convert ISO 8601. A timestamp without a zone is in UTC, and a local one must have none."""
    if scalar.kind == "date":
        return (date.fromisoformat(text) - EPOCH_DAY).days
    found = _TIMESTAMP.fullmatch(f"{EPOCH_DAY}T{text}" if scalar.kind == "time" else text)
    if found is None or (found[6] and scalar.kind != "timestamp"):
        raise ValueError(text)
    count, rest = divmod(timestamp_nanos(found[0]), scalar.unit)
    return _checked(count, is_valid=not rest and count in INTEGER_RANGES["long"])


def timestamp_nanos(text: str) -> int:
    """Convert ISO 8601 to nanoseconds since 1970. The default zone is UTC. Raises `ValueError`."""
    found = _TIMESTAMP.fullmatch(text)
    if found is None:
        raise ValueError(text)
    day, hour, minute, second, fraction, zone = found.groups("")
    instant = datetime.fromisoformat(f"{day}T{hour}:{minute}:{second or '00'}{zone or 'Z'}")
    return (instant - _EPOCH) // timedelta(seconds=1) * NANOS + int(fraction.ljust(9, "0"))


def member_path(path: str, name: str) -> str:
    return f"{path}.{name}" if path else name


def _described(value_type: ValueType) -> str:
    match value_type:
        case Scalar(kind="decimal"):
            return f"decimal({value_type.precision},{value_type.scale})"
        case Scalar(is_uuid=True):
            return "uuid"
        case Scalar(kind="enum"):
            return f"the enum of {', '.join(name for _, name in value_type.symbols)}"
        case Scalar(kind="time" | "timestamp" | "local_timestamp"):
            return f"a {value_type.kind} in ISO 8601 with at most {10 - len(str(value_type.unit))} decimal places"
        case Scalar():
            return "null" if value_type.kind == "json" else value_type.kind
        case _:
            return "an array" if isinstance(value_type, ListOf) else "an object"
