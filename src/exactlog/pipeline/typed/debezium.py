"""Turns Debezium change events, as Kafka Connect's JSON converter writes them, into plain JSON rows.

Debezium writes a date as a number of days and a decimal as base64. An event with a `schema` says which fields those
are. For an event without one, only the user's schema can say so. A plain Connect envelope, whose payload is the
row itself, counts as an event without an `op`.
"""

import hashlib
import re
from base64 import b64decode, b64encode
from collections.abc import Callable, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple
from uuid import UUID

import msgspec
import pyarrow as pa

from exactlog.pipeline.typed.cells import EPOCH
from exactlog.pipeline.typed.shapes import DECIMAL_DIGITS_MAX
from exactlog.type_preparation import prepared

type _Convert = Callable[[Any], object]

_PLACEHOLDER: Final = "__debezium_unavailable_value"
_PLACEHOLDER_BYTES: Final = _PLACEHOLDER.encode()
_SCALAR_PLACEHOLDERS: Final = (_PLACEHOLDER, _PLACEHOLDER_BYTES, b64encode(_PLACEHOLDER_BYTES).decode())
_PLACEHOLDERS: Final = (
    *_SCALAR_PLACEHOLDERS,
    *([each] for each in _SCALAR_PLACEHOLDERS),
    list(_PLACEHOLDER_BYTES),
    [str(UUID(bytes=hashlib.md5(_PLACEHOLDER_BYTES, usedforsecurity=False).digest(), version=3))],
    {_PLACEHOLDER: _PLACEHOLDER},
    f'{{"{_PLACEHOLDER}":"{_PLACEHOLDER}"}}',
)
"""What the PostgreSQL connector sends for a large value that an update did not change, in columns of each type."""
_DELETE_MARK: Final = "__deleted"
"""The field with which Debezium's ExtractNewRecordState marks a delete."""
_SNAPSHOT_MARK: Final = "__source_snapshot"
_TIME_MS_MAX: Final = 253_402_300_799_999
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
MALFORMED: Final = (ValueError, TypeError, ArithmeticError, LookupError, AttributeError, RecursionError)


class EventFacts(NamedTuple):
    """What an event says apart from its row.

    Attributes:
        time_ms: when the source database made the change.
        unsent: the fields that have a placeholder. None if the value has no new row.
        snapshot: the `source.snapshot` of a row that a snapshot has read, such as `first`.
        nulls: the fields of such a row that are NULL in the database.
    """

    op: str | None = None
    time_ms: int | None = None
    unsent: Sequence[str] | None = None
    snapshot: str | None = None
    nulls: Sequence[str] | None = None

    @property
    def unsent_reason(self) -> str | None:
        if not self.unsent:
            return None
        return f"Debezium did not send field {self.unsent[0]}; set REPLICA IDENTITY FULL on the source table"


EVENT_FACTS: Final = pa.struct(
    {
        "op": pa.string(),
        "time": pa.timestamp("ms", "UTC"),
        "unsent": pa.list_(pa.string()),
        "snapshot": pa.string(),
        "nulls": pa.list_(pa.string()),
    }
)


class ChosenRow(NamedTuple):
    """A `Change` whose row is not encoded."""

    row: dict[str, Any] | None
    is_deleted: bool = False
    problem: str | None = None
    facts: EventFacts = EventFacts()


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
    facts: EventFacts = EventFacts()


class _Envelope(msgspec.Struct):
    schema: msgspec.Raw = msgspec.Raw(b"null")
    payload: Any = msgspec.UNSET


class _RowType(NamedTuple):
    converters: dict[str, _Convert]
    declaration: bytes | None
    is_plain: bool = False


_decode_envelope: Final = msgspec.json.Decoder(prepared(_Envelope), float_hook=Decimal).decode
_decode: Final = msgspec.json.Decoder(float_hook=Decimal).decode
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
        if value is None:
            return Change(None, is_deleted=True)
        try:
            envelope = _decode_envelope(value)
            payload = _decode(value) if envelope.payload is msgspec.UNSET else envelope.payload
            if payload is None:
                return Change(None, is_deleted=True)
            row_type = _row_type(bytes(envelope.schema)) or self._stated
            choose = _plain_row if row_type.is_plain else choose_row
            row, is_deleted, problem, facts = choose(payload, row_type.converters)
        except MALFORMED:
            return Change(None, problem="it is not a Debezium change event in JSON")
        if row is None:
            return Change(None, None, is_deleted, problem, facts)
        return Change(_encode(row), row_type.declaration, is_deleted, problem, facts)


def choose_row(event: dict[str, Any], converters: dict[str, _Convert]) -> ChosenRow:
    """Convert an event's new row, or the old row of a delete."""
    op = event.get("op")
    facts = EventFacts(op if isinstance(op, str) else None, source_time_ms(event))
    if op == "t":
        return ChosenRow(None, problem="it truncates the source table, which only an upsert applies", facts=facts)
    row = event.get("before" if op == "d" else "after")
    if isinstance(row, dict) and op in ("c", "r", "u", "d"):
        if op == "r":
            source = event.get("source")
            facts = _of_snapshot(facts, row, source.get("snapshot") if isinstance(source, dict) else None)
        return _converted(row, converters, facts, is_deleted=op == "d")
    if op == "d":
        return ChosenRow(None, is_deleted=True, facts=facts)
    problem = "it is not a Debezium event that creates, reads, updates or deletes a row"
    return ChosenRow(None, problem=problem, facts=facts)


def read_key(key: bytes) -> object:
    """Return the value of a key that is a JSON object, without its Connect schema. Return None for any other key."""
    try:
        envelope = _decode_envelope(key)
        schema = bytes(envelope.schema)
        if envelope.payload is msgspec.UNSET or not schema.startswith(b"{"):
            return _decode(key)
        convert = _key_converter(schema)
        return envelope.payload if convert is None else convert(envelope.payload)
    except MALFORMED:
        return None


@lru_cache(maxsize=64)
def _key_converter(schema: bytes) -> _Convert | None:
    return field_type(msgspec.json.decode(schema))[1]


def source_time_ms(event: dict[str, Any]) -> int | None:
    source = event.get("source")
    time_ms = source.get("ts_ms") if isinstance(source, dict) else None
    return time_ms if type(time_ms) is int and 0 <= time_ms <= _TIME_MS_MAX else None


def _plain_row(row: dict[str, Any], converters: dict[str, _Convert]) -> ChosenRow:
    facts = EventFacts()
    if row.get(_SNAPSHOT_MARK) not in (None, "false"):
        facts = _of_snapshot(facts, row, row[_SNAPSHOT_MARK])
    return _converted(row, converters, facts, is_deleted=row.get(_DELETE_MARK) in ("true", True))


def _of_snapshot(facts: EventFacts, row: dict[str, Any], mark: object) -> EventFacts:
    nulls = [name for name, value in row.items() if value is None]
    return EventFacts(facts.op, facts.time_ms, None, mark if isinstance(mark, str) else None, nulls)


def _converted(
    row: dict[str, Any], converters: dict[str, _Convert], facts: EventFacts, *, is_deleted: bool
) -> ChosenRow:
    """Convert the fields in place. A field without a true value becomes None."""
    problem = None
    unsent = []
    for name, value in row.items():
        if value in _PLACEHOLDERS:
            row[name] = None
            unsent.append(name)
        elif value is not None and name in converters:
            try:
                row[name] = converters[name](value)
            except MALFORMED:
                row[name] = None
                problem = f"field {name} has a value that is out of range, or is ambiguous without the event's schema"
    if is_deleted:
        return ChosenRow(row, is_deleted=True, facts=facts)
    return ChosenRow(
        row, problem=problem, facts=EventFacts(facts.op, facts.time_ms, unsent, facts.snapshot, facts.nulls)
    )


@lru_cache(maxsize=64)
def _row_type(schema: bytes) -> _RowType | None:
    envelope = msgspec.json.decode(schema)
    if envelope is None:
        return None
    row = row_schema(envelope)
    fields = {member["field"]: field_type(member) for member in row["fields"]}
    converters = {name: convert for name, (_, convert) in fields.items() if convert is not None}
    declaration = msgspec.json.encode({name: declared for name, (declared, _) in fields.items()})
    return _RowType(converters, declaration, is_plain=row is envelope)


def row_schema(envelope: dict[str, Any]) -> dict[str, Any]:
    """Return the Connect schema of an event's row. That of a plain envelope is its own."""
    members: dict[str, dict[str, Any]] = {member["field"]: member for member in envelope["fields"]}
    structs = {name for name, member in members.items() if member["type"] == "struct"}
    is_plain = "after" not in structs and not ("source" in structs and "op" in members)
    return envelope if is_plain else members["after"]


def field_type(schema: dict[str, Any]) -> tuple[object, _Convert | None]:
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
        declared, convert = field_type(schema["items"])
        return [declared], convert and (lambda items: [None if item is None else convert(item) for item in items])
    if schema["type"] == "struct":
        members = {member["field"]: field_type(member) for member in schema["fields"]}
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
