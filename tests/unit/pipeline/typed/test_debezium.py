"""Debezium change events become rows and deletes."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest

from exactlog.pipeline.export.columns.evolution import evolved
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.records import RecordDecoder, advise_fields, infer_fields
from exactlog.pipeline.typed.types_header_format import header_column
from exactlog.pipeline.typed.value_conventions import ValueFormat

UNWRAP = ValueFormat(unwrap="debezium")
DECIMAL = {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal"}
DATE = {"type": "int32", "name": "io.debezium.time.Date"}
COLUMNS = {
    "id": ({"type": "int32"}, 1, 1),
    "price": (DECIMAL | {"parameters": {"scale": "2", "connect.decimal.precision": "9"}}, "+x4=", Decimal("-12.50")),
    "numeric": (DECIMAL | {"parameters": {"scale": "1"}}, 0.5, Decimal("0.5")),
    "free": (
        {"type": "struct", "name": "io.debezium.data.VariableScaleDecimal"},
        {"scale": 3, "value": "AKtUqYzrHwrT"},
        Decimal("12345678901234567.891"),
    ),
    "born": (DATE, -1, date(1969, 12, 31)),
    "days": ({"type": "array", "items": DATE}, [19737, None], [date(2024, 1, 15), None]),
    "at": (
        {"type": "int64", "name": "io.debezium.time.MicroTimestamp"},
        1705312800000001,
        datetime.fromisoformat("2024-01-15T10:00:00.000001"),
    ),
    "nanos": ({"type": "int64", "name": "io.debezium.time.NanoTimestamp"}, 100, "1970-01-01T00:00:00.0000001"),
    "zoned": (
        {"type": "string", "name": "io.debezium.time.ZonedTimestamp"},
        "2024-01-15T11:00:00+01:00",
        datetime(2024, 1, 15, 10, tzinfo=UTC),
    ),
    "opens": ({"type": "int64", "name": "io.debezium.time.MicroTime"}, 34_200_500_000, "09:30:00.5"),
    "blob": ({"type": "bytes"}, "/w==", b"\xff"),
    "note": ({"type": "string"}, "19737", "19737"),
}
"""For each column: its Kafka Connect schema, its value in an event, and its true value."""
ROW = {name: sent for name, (_, sent, _) in COLUMNS.items()}


def event(op, *, before=None, after=None, has_schema=False):
    payload = {"before": before, "after": after, "source": {"table": "items"}, "op": op, "ts_ms": 1}
    fields = [schema | {"field": name, "optional": True} for name, (schema, _, _) in COLUMNS.items()]
    envelope = [{"type": "struct", "fields": fields, "field": side} for side in ("before", "after")]
    schema = {"type": "struct", "fields": [*envelope, {"type": "string", "field": "op"}]}
    return json.dumps({"schema": schema, "payload": payload} if has_schema else payload).encode()


def rows_of(decoder, *values):
    """Return the cells of each row, whether it is corrupt, and whether it is deleted."""
    typed = decoder.decode(pa.array(values, pa.binary()))
    assert all(kept in {None, value} for kept, value in zip(typed.corrupt.to_pylist(), values, strict=True))
    columns = (*typed.columns, typed.corrupt.is_valid(), typed.is_deleted)
    return list(zip(*(column.to_pylist() for column in columns), strict=True))


def test_schema_of_an_event_gives_the_true_types_and_values():
    values, fields = [event("r", after=ROW, has_schema=True), None], {}

    infer_fields(fields, pa.array(values), header_column(None, 2), UNWRAP)
    schema = arrow_schema(evolved(None, fields, can_widen=True))

    rows = rows_of(RecordDecoder(schema, UNWRAP, is_inferred=True), *values)
    assert rows[0] == (*(true for _, _, true in COLUMNS.values()), False, False)
    assert schema.field("price").type == pa.decimal128(9, 2)
    assert list(advise_fields(fields, pa.array(values), UNWRAP)) == []


@pytest.mark.parametrize("has_schema", [False, True])
@pytest.mark.parametrize(
    ("op", "sides", "expected"),
    [
        ("u", {"before": {"id": 0}, "after": ROW}, (1, Decimal("-12.5"), date(1969, 12, 31), "19737", False, False)),
        ("d", {"before": {"id": 2}}, (2, None, None, None, False, True)),
        ("d", {}, (None, None, None, None, False, True)),
        ("t", {}, (None, None, None, None, True, False)),
        ("c", {"after": '{"id": 1}'}, (None, None, None, None, True, False)),
        ("u", {"after": {"id": 1, "note": "__debezium_unavailable_value"}}, (1, None, None, None, True, False)),
        ("c", {"after": {"id": 1, "born": 20240115}}, (1, None, None, None, True, False)),
    ],
)
def test_event_becomes_a_row_a_delete_or_a_corrupt_row(op, sides, expected, has_schema):
    schema = pa.schema({"id": pa.int32(), "price": pa.decimal128(9, 2), "born": pa.date32(), "note": pa.string()})

    decoder = RecordDecoder(schema, UNWRAP, is_inferred=False)

    assert rows_of(decoder, event(op, **sides, has_schema=has_schema)) == [expected]


def test_value_without_a_schema_is_not_guessed():
    schema = pa.schema({"price": pa.decimal128(9, 2), "at": pa.timestamp("us")})
    decoder = RecordDecoder(schema, UNWRAP, is_inferred=False)
    values = [event("c", after=row) for row in ({"price": "12.5"}, {"price": "1250"}, {"at": 86_400_000})]

    rows = rows_of(decoder, *values, b'{"id": 1}', b"[", b'{"schema": null, "payload": null}')

    corrupt = (None, None, True, False)
    assert rows == [(Decimal("12.5"), None, False, False), *[corrupt] * 4, (None, None, False, True)]
    assert "ambiguous" in decoder.explain(values[1])
    assert "--schema" in next(advise_fields({}, pa.array(values), UNWRAP))
