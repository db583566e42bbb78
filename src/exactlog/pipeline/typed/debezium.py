"""Turns Debezium change events, as Kafka Connect's JSON converter writes them, into plain JSON rows.

Debezium writes a date as a number of days and a decimal as base64. An event with a `schema` says which fields those
are. For an event without one, only the user's schema can say so.
"""

import re
from base64 import b64decode
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec
import pyarrow as pa

from exactlog.pipeline.typed.cells import EPOCH
from exactlog.pipeline.typed.shapes import DECIMAL_DIGITS_MAX

_Convert: TypeAlias = Callable[[Any], object]

_PLACEHOLDER: Final = "__debezium_unavailable_value"
_UNAVAILABLE: Final = (_PLACEHOLDER, _PLACEHOLDER.encode(), "X19kZWJleml1bV91bmF2YWlsYWJsZV92YWx1ZQ==")
"""The PostgreSQL connector's placeholder for a large value that an update did not change, as text, bytes and base64."""
_DECIMAL: Final = "org.apache.kafka.connect.data.Decimal"
_VARIABLE_DECIMAL: Final = "io.debezium.data.VariableScaleDecimal"
_NUMBER: Final = re.compile(r"[-+]?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_BASE64: Final = re.compile(r"([A-Za-z0-9+/]{4})+")
_PRIMITIVES: Final = {
    **dict.fromkeys(("int8", "int16", "int32", "int64"), "bigint"),
    "float": "float",
    "float32": "float",
    "double": "double",
    "float64": "double",
    "boolean": "boolean",
    "string": "string",
    "bytes": "binary",
}
_NANOS: Final = 10**9
_FAILURES: Final = (ValueError, TypeError, ArithmeticError, LookupError, AttributeError, RecursionError)


class Change(NamedTuple):
    """One event.

    Attributes:
        row: the JSON of the new row, or of the old row of a delete. None if the event has none.
        declaration: the row's types in the notation of `types_header_format`, or None if the event has no schema.
        problem: why the event is corrupt, or None.
    """

    row: bytes | None
    declaration: bytes | None = None
    is_deleted: bool = False
    problem: str | None = None


class _Payload(msgspec.Struct):
    op: str | None = None
    before: dict[str, Any] | None = None
    after: dict[str, Any] | None = None


class _Event(_Payload):
    schema: msgspec.Raw = msgspec.Raw(b"null")
    payload: _Payload | msgspec.UnsetType | None = msgspec.UNSET


class _RowType(NamedTuple):
    converters: dict[str, _Convert]
    declaration: bytes | None


_decode_event: Final = msgspec.json.Decoder(_Event, float_hook=Decimal).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


class ChangeReader:
    """Reads events.

    Args:
        schema: the user's types of the row, which apply to events without a schema.
    """

    def __init__(self, schema: pa.Schema | None = None) -> None:
        converters: dict[str, _Convert] = {}
        for field in schema or ():
            if pa.types.is_date(field.type):
                converters[field.name] = lambda value: _date(value) if type(value) is int else value
            elif pa.types.is_decimal(field.type):
                converters[field.name] = partial(_undeclared_decimal, scale=field.type.scale)
        self._stated = _RowType(converters, None)

    def read(self, value: bytes | None) -> Change:
        """Read one record's value. A tombstone is a delete."""
        try:
            event = None if value is None else _decode_event(value)
            payload = event if event is None or event.payload is msgspec.UNSET else event.payload
            if event is None or payload is None:
                return Change(None, is_deleted=True)
            row_type = _row_type(bytes(event.schema)) or self._stated
        except _FAILURES:
            return Change(None, problem="it is not a Debezium change event in JSON")
        row, is_deleted, problem = choose_row(
            payload.op, before=payload.before, after=payload.after, converters=row_type.converters
        )
        if row is None:
            return Change(None, is_deleted=is_deleted, problem=problem)
        return Change(_encode(row), row_type.declaration, is_deleted, problem)


def choose_row(
    op: object, *, before: dict[str, Any] | None, after: dict[str, Any] | None, converters: dict[str, _Convert]
) -> tuple[dict[str, Any] | None, bool, str | None]:
    """Return an event's converted row, whether the event deletes it, and why the event is corrupt or else None."""
    is_deleted = op == "d"
    row = before if is_deleted else after
    if op == "t":
        return None, False, "it truncates the source table, which only an upsert applies"
    if not is_deleted and (row is None or op not in ("c", "r", "u")):
        return None, False, "it is not a Debezium event that creates, reads, updates or deletes a row"
    problem = None if row is None else _convert_row(row, converters)
    return row, is_deleted, None if is_deleted else problem


def operation_of(value: bytes | None) -> str | None:
    """Return the `op` of a change event, or None for any other value."""
    try:
        event = None if value is None else _decode_event(value)
    except _FAILURES:
        return None
    payload = event if event is None or event.payload is msgspec.UNSET else event.payload
    return None if payload is None else payload.op


def _convert_row(row: dict[str, Any], converters: dict[str, _Convert]) -> str | None:
    """Convert the fields in place. A field without a true value becomes None, and the reason is returned."""
    problem = None
    for name, value in row.items():
        if value in _UNAVAILABLE or (type(value) is list and value[:1] == [_UNAVAILABLE[0]]):
            row[name] = None
            problem = f"Debezium did not send field {name}; set REPLICA IDENTITY FULL on the source table"
        elif value is not None and name in converters:
            try:
                row[name] = converters[name](value)
            except _FAILURES:
                row[name] = None
                problem = f"field {name} has a value that is out of range, or is ambiguous without the event's schema"
    return problem


@lru_cache(maxsize=64)
def _row_type(schema: bytes) -> _RowType | None:
    envelope = msgspec.json.decode(schema)
    if envelope is None:
        return None
    (row,) = (member for member in envelope["fields"] if member["field"] == "after")
    fields = {member["field"]: _field_type(member) for member in row["fields"]}
    converters = {name: convert for name, (_, convert) in fields.items() if convert is not None}
    return _RowType(converters, msgspec.json.encode({name: declared for name, (declared, _) in fields.items()}))


def _field_type(schema: dict[str, Any]) -> tuple[object, _Convert | None]:
    """Return a field's declared type, which is None if it must be inferred, and the converter that it needs."""
    name = schema.get("name") or ""
    if name == _DECIMAL:
        scale = int(schema["parameters"]["scale"])
        precision = int(schema["parameters"].get("connect.decimal.precision", DECIMAL_DIGITS_MAX))
        is_supported = 0 <= scale <= precision <= DECIMAL_DIGITS_MAX
        return f"decimal({precision},{scale})" if is_supported else None, partial(_decimal, scale=scale)
    if name == _VARIABLE_DECIMAL:
        return None, lambda value: _decimal(value["value"], scale=int(value["scale"]))
    if name.startswith(("io.debezium.time.", "org.apache.kafka.connect.data.")) and (
        temporal := _TEMPORAL.get(name.rpartition(".")[2])
    ):
        return temporal
    if schema["type"] == "array":
        declared, convert = _field_type(schema["items"])
        return [declared], convert and (lambda items: [None if item is None else convert(item) for item in items])
    if schema["type"] == "struct":
        members = {member["field"]: _field_type(member) for member in schema["fields"]}
        return {key: declared for key, (declared, _) in members.items()}, partial(_struct, members=members)
    return _PRIMITIVES.get(schema["type"]), None


def _struct(value: dict[str, Any], *, members: dict[str, tuple[object, _Convert | None]]) -> dict[str, object]:
    return {
        name: value.get(name) if convert is None or value.get(name) is None else convert(value[name])
        for name, (_, convert) in members.items()
    }


def _decimal(value: object, *, scale: int) -> object:
    if not isinstance(value, str):  # The converter's decimal.format is NUMERIC.
        return value
    unscaled = int.from_bytes(b64decode(value, validate=True), signed=True)
    return Decimal(f"{unscaled}E{-scale}")


def _undeclared_decimal(value: object, *, scale: int) -> object:
    """Read a decimal in any `decimal.handling.mode`. Text such as `1250` could be digits or base64, so it fails."""
    if isinstance(value, dict):
        return _decimal(value["value"], scale=int(value["scale"]))
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        if _BASE64.fullmatch(value):
            raise ValueError(value)
        return value
    return _decimal(value, scale=scale)


def _date(days: int) -> str:
    return (EPOCH + timedelta(days=days)).date().isoformat()


def _timestamp(count: int, *, unit: int) -> str:
    seconds, nanos = divmod(count * unit, _NANOS)
    return (EPOCH + timedelta(seconds=seconds)).replace(tzinfo=None).isoformat() + _fraction(nanos)


def _time(count: int, *, unit: int) -> str:
    """Print a time of day. MySQL's TIME may also be negative or above 24 hours."""
    seconds, nanos = divmod(abs(count) * unit, _NANOS)
    return f"{'-' * (count < 0)}{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}{_fraction(nanos)}"


def _fraction(nanos: int) -> str:
    return f".{nanos:09d}".rstrip("0").rstrip(".")


_TEMPORAL: Final[dict[str, tuple[object, _Convert | None]]] = {
    "Date": ("date", _date),
    "Timestamp": ("timestamp_ntz", partial(_timestamp, unit=10**6)),
    "MicroTimestamp": ("timestamp_ntz", partial(_timestamp, unit=10**3)),
    "NanoTimestamp": ("string", partial(_timestamp, unit=1)),  # Spark's times have only microseconds.
    "ZonedTimestamp": ("timestamp", None),
    "Time": ("string", partial(_time, unit=10**6)),
    "MicroTime": ("string", partial(_time, unit=10**3)),
    "NanoTime": ("string", partial(_time, unit=1)),
}
