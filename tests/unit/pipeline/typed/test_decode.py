"""JSON values become typed columns, with one row for each value."""

import json
import random
from datetime import UTC, date, datetime
from decimal import Decimal
from unittest import mock

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyspark.sql.types import BinaryType, LongType, StringType, StructType

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.limited_stream_reader import StreamReader
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import default_schema
from exactlog.pipeline.typed import decode, json_objects
from exactlog.pipeline.typed.decode import ValueDecoder
from exactlog.pipeline.typed.encode import UnencodableTypeError, check_encodable, encode_rows
from exactlog.pipeline.typed.infer import widen
from exactlog.pipeline.typed.json_objects import ROWS_IN_PYTHON_MAX
from exactlog.pipeline.typed.shapes import fields_ddl
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.pipeline.typed.value_schema import ValueSchemaError, split_fields
from tests.unit.pipeline.read.test_stream_reader import Log

ID = pa.schema([("id", pa.int64())])
MALFORMED = [
    b"",
    b" ",
    b"null",
    b"[1]",
    b"no json",
    b'{"id": 1',
    b'{"id": 1}{"id": 2}',
    b'{"id": 1}\n{"id": 2}',
    b'{"id": {}',
    b'{"x": "}',
    b'{"x": [{}',
    b"{}]}",
    b'{"x": "\xff"}',
    b'{"id": 1}\0{}',
    b'{"id": 1.5}',
]


def decoded(schema, values, *, is_exact=False, **value_format):
    """Return a tuple for each value: its fields, then whether it is corrupt."""
    found = ValueDecoder(schema, ValueFormat(**value_format), is_exact=is_exact).decode(pa.array(values, pa.binary()))
    assert [column.type for column in found.columns] == schema.types
    return list(zip(*(column.to_pylist() for column in (*found.columns, found.is_corrupt)), strict=True))


@settings(max_examples=60)
@given(st.lists(st.none() | st.integers(0, 99) | st.sampled_from(MALFORMED), min_size=1, max_size=40))
def test_malformed_values_never_shift_rows(items):
    values = [b' {\n "id": %d}\r\n' % item if isinstance(item, int) else item for item in items]

    with mock.patch.object(json_objects, "ROWS_IN_PYTHON_MAX", 4):
        rows = decoded(ID, values)

    assert rows == [(None, True) if isinstance(item, bytes) else (item, False) for item in items]


def test_one_malformed_value_sends_only_its_neighbors_to_python(monkeypatch):
    parsed, load = [], decode.load_object
    monkeypatch.setattr(decode, "load_object", lambda value: parsed.append(value) or load(value))
    values = [b'{"id": %d}' % number for number in range(10_000)]
    values[6_001] = b'{"id": oops}'

    rows = decoded(ID, values)

    assert rows == [(None, True) if number == 6_001 else (number, False) for number in range(10_000)]
    assert ROWS_IN_PYTHON_MAX / 2 < len(parsed) < 2 * ROWS_IN_PYTHON_MAX  # Each range also shows its first value.


def test_text_cells_do_not_send_their_rows_to_python(monkeypatch):
    monkeypatch.setattr(ValueDecoder, "_with_python", lambda *_: pytest.fail("Python parsed a row"))
    values = [b'{"id": "%s"}' % cell for cell in (b"NA", b"7", b"", b"-08")]

    assert decoded(ID, values) == [(None, True), (7, False), (None, False), (-8, False)]


CORRUPT = object()
UTC_TIME = pa.timestamp("us", "UTC")


@pytest.mark.parametrize(
    ("data_type", "text", "expected"),
    [
        (pa.int8(), "127", 127),
        (pa.int8(), "128", CORRUPT),
        (pa.int8(), '"128"', CORRUPT),
        (pa.int64(), '"9007199254740993"', 2**53 + 1),
        (pa.int64(), "true", CORRUPT),
        (pa.int64(), '""', None),
        (pa.float64(), "1", 1.0),
        (pa.float64(), '"-1.5e3"', -1500.0),
        (pa.float64(), '"-Infinity"', float("-inf")),
        (pa.bool_(), '"TRUE"', True),
        (pa.bool_(), "1", CORRUPT),
        (pa.string(), '"007"', "007"),
        (pa.string(), '""', ""),
        (pa.string(), "7", "7"),
        (pa.string(), "1.10", "1.10"),
        (pa.string(), '{"a": [1.0, "é", null]}', '{"a":[1.0,"é",null]}'),
        (pa.string(), '"\\ud800"', CORRUPT),
        (pa.decimal128(5, 2), "1.555", CORRUPT),
        (pa.decimal128(5, 2), "1.5500", Decimal("1.55")),
        (pa.decimal128(12, 2), '"12,50"', CORRUPT),
        (pa.decimal128(12, 2), '"1.234,56"', CORRUPT),
        (pa.decimal128(12, 2), '"1,234"', CORRUPT),
        (pa.decimal128(12, 2), '"1_0"', CORRUPT),
        (pa.decimal128(12, 2), "NaN", CORRUPT),
        (pa.decimal128(12, 2), "1e300", CORRUPT),
        (pa.decimal128(12, 2), "1" + "0" * 300, CORRUPT),
        (pa.int32(), '" +7.0 "', 7),
        (pa.int32(), "1e3", 1000),
        (pa.int32(), "1e999999999", CORRUPT),
        (pa.float64(), "1e400", CORRUPT),
        (pa.float64(), "1e-400", CORRUPT),
        (pa.float32(), "1e39", CORRUPT),
        (pa.float32(), '"1e-60"', CORRUPT),
        (pa.float32(), "1e-60", CORRUPT),
        (pa.binary(), '"/w=="', b"\xff"),
        (pa.binary(), '""', b""),
        (pa.binary(), '"not base64"', CORRUPT),
        (pa.date32(), '"20240115"', date(2024, 1, 15)),
        (pa.date32(), '"2024-01-15T00:00:00+02:00"', date(2024, 1, 15)),
        (pa.date32(), '"2024-01-15T23:00:00-05:00"', CORRUPT),
        (pa.date32(), '"2024"', CORRUPT),
        (UTC_TIME, "1705312800000", CORRUPT),
        (UTC_TIME, '"2024-01-15T10.5"', CORRUPT),
        (UTC_TIME, '"2024-01-15 10:00:00"', datetime(2024, 1, 15, 10, tzinfo=UTC)),
        (pa.struct([("a", pa.int32())]), '{"a": "1"}', {"a": 1}),
        (pa.struct([("a", pa.date32())]), '{"a": "soon"}', CORRUPT),
        (pa.map_(pa.string(), pa.int32()), '[{"key": "a", "value": 1}]', CORRUPT),
        (pa.decimal128(5, 2), '"1.5"', Decimal("1.50")),
        (pa.decimal128(5, 2), "9999", CORRUPT),
        (pa.decimal128(38, 18), "4933848887325716871822276", CORRUPT),
        (pa.decimal128(38, 0), "9" * 38, Decimal("9" * 38)),
        (pa.list_(pa.decimal128(5, 2)), "[1, 9999]", CORRUPT),
        (pa.decimal128(5, 2), "1e-2000000000", CORRUPT),
        (pa.decimal128(5, 2), '"1\\u0065-2000000000"', CORRUPT),
        (pa.decimal128(38, 38), "0." + "3" * 99, CORRUPT),
        (pa.date32(), "1710101012345", CORRUPT),
        (UTC_TIME, '"1701011200000"', CORRUPT),
        (pa.date32(), '"2024-02-29"', date(2024, 2, 29)),
        (pa.date32(), '"2023-02-29"', CORRUPT),
        (UTC_TIME, '"2024-01-01 02:00:00+02:00"', datetime(2024, 1, 1, tzinfo=UTC)),
        (UTC_TIME, '"2024-01-01T00:00:00.000001999Z"', datetime(2024, 1, 1, 0, 0, 0, 1, tzinfo=UTC)),
        (UTC_TIME, "60", datetime(1970, 1, 1, 0, 1, tzinfo=UTC)),
        (pa.list_(pa.field("element", pa.date32())), '["2024-01-01", null]', [date(2024, 1, 1), None]),
        (pa.list_(pa.int32()), '[1, "x"]', CORRUPT),
        (pa.struct([("a", pa.int32())]), '{"a": 1, "b": 2}', {"a": 1}),
        (pa.struct([("a", pa.int32())]), "null", None),
        (pa.map_(pa.string(), pa.int32()), '{"a": 1}', [("a", 1)]),
        (pa.map_(pa.string(), pa.int32()), "null", None),
    ],
)
def test_field_has_the_same_result_beside_a_malformed_value(data_type, text, expected):
    schema, value = pa.schema([("x", data_type), *ID]), b'{"x": %s, "id": 1}' % text.encode()
    row = (None, 1, True) if expected is CORRUPT else (expected, 1, False)

    assert decoded(schema, [value]) == [row]
    assert decoded(schema, [b"{,}", value]) == [(None, None, True), row]


COMMA = {"decimal_comma": True}
BERLIN = {"time_zone": "Europe/Berlin"}


@pytest.mark.parametrize(
    ("stated", "data_type", "text", "expected"),
    [
        (COMMA, pa.decimal128(12, 2), '"12,50"', Decimal("12.50")),
        (COMMA, pa.decimal128(12, 2), '"-1.234,56"', Decimal("-1234.56")),
        (COMMA, pa.decimal128(12, 2), '"1 234"', Decimal(1234)),
        (COMMA, pa.decimal128(12, 2), '"12.50"', CORRUPT),
        (COMMA, pa.float64(), '"1.234"', 1234.0),
        (COMMA, pa.float64(), '"0.234"', CORRUPT),
        (COMMA, pa.float64(), "1.234", 1.234),
        ({"thousands_comma": True}, pa.decimal128(12, 2), '"1,234.50"', Decimal("1234.5")),
        ({"thousands_comma": True}, pa.decimal128(12, 2), '"12,50"', CORRUPT),
        ({"nulls": ["NA", "-999"]}, pa.int32(), '"-999"', None),
        ({"nulls": ["NA"]}, pa.list_(pa.string()), '["NA", "a"]', [None, "a"]),
        ({"date_format": "dd/MM/yyyy"}, pa.date32(), '"1/02/2024"', date(2024, 2, 1)),
        ({"date_format": "%m/%d/%Y"}, pa.date32(), '"01/02/2024"', date(2024, 1, 2)),
        ({"date_format": "MM/dd/yyyy"}, pa.date32(), '"13/02/2024"', CORRUPT),
        ({"date_format": "dd.MM.yyyy"}, pa.date32(), '"2024-01-02"', date(2024, 1, 2)),
        ({"date_format": "yyyyMMdd"}, pa.date32(), '"2024111"', CORRUPT),
        ({"date_format": "yyyyMMdd"}, UTC_TIME, "20240115", datetime(2024, 1, 15, tzinfo=UTC)),
        ({"timestamp_format": "epoch-millis"}, UTC_TIME, "1705312800000", datetime(2024, 1, 15, 10, tzinfo=UTC)),
        ({"timestamp_format": "M/d/yy h:mm a"}, UTC_TIME, '"1/2/24 3:04 PM"', datetime(2024, 1, 2, 15, 4, tzinfo=UTC)),
        (BERLIN, UTC_TIME, '"2024-01-15 10:00:00"', datetime(2024, 1, 15, 9, tzinfo=UTC)),
        (BERLIN, UTC_TIME, '"2024-10-27 02:30:00"', CORRUPT),
        ({"is_exact": True}, pa.float64(), "0.30000000000000004", 0.1 + 0.2),
        ({"is_exact": True}, pa.float64(), "12345678901234567.89", CORRUPT),
        ({"is_exact": True}, pa.list_(pa.float64()), "[9007199254740993]", CORRUPT),
        ({"is_exact": True}, UTC_TIME, '"2024-01-01T00:00:00.000001999Z"', CORRUPT),
    ],
)
def test_stated_format_gives_the_true_value_or_marks_the_row(stated, data_type, text, expected):
    schema, value = pa.schema([("x", data_type)]), b'{"x": %s}' % text.encode()
    row = (None, True) if expected is CORRUPT else (expected, False)

    assert decoded(schema, [value], **stated) == [row]
    assert decoded(schema, [b"{,}", value], **stated)[1] == row


@pytest.mark.parametrize(
    "stated",
    [
        {"date_format": "dd.mm.yyyy"},
        {"date_format": "dd.MM."},
        {"date_format": "%Q"},
        {"timestamp_format": "yyyy-MM-dd hh:mm"},
        {"timestamp_format": "epoch"},
        {"time_zone": "Berlin"},
        {"nulls": "NA"},
        {"decimal_comma": True, "thousands_comma": True},
        {"unwrap": "maxwell"},
    ],
)
def test_format_that_would_misread_values_is_rejected(stated):
    with pytest.raises(InvalidOptionError):
        ValueFormat(**stated)


def random_cell(dice):
    """Return the JSON of a number, a time or an oddity. Many of them are just outside what a type can hold."""

    def digits():
        return str(dice.randrange(10 ** dice.choice([0, 1, 2, 5, 9, 16, 19, 21])))

    if dice.random() < 0.5:
        number = dice.choice(["", "-"]) + digits() + dice.choice(["", f".{digits()}"])
        number += dice.choice(["", "", f"e{dice.choice([2, -2, 38, 39, -46, 309, -330])}"])
        return dice.choice([number, f'"{number}"'])
    day = f"{dice.choice(['0000', '0001', '2024', '9999'])}-{dice.choice(['01-01', '02-30', '12-31'])}"
    clock = dice.choice(["T00:00:00", " 23:59:59.5", "T24:00:00", "T10:00:60", "T10:00:00.1234567"])
    times = [day, day + clock, day + clock + dice.choice(["Z", "-01:30", "+14:00"])]
    odd = ['""', '" "', '"NA"', "null", "true", '"true"', '"NaN"', "NaN", "[]", "{}", '"1,5"', '"AQ=="', "-0"]
    return dice.choice([*map(json.dumps, times * 5), *odd])


NUMBERS = [pa.int16(), pa.int64(), pa.float32(), pa.float64(), pa.decimal128(20, 4)]


@pytest.mark.parametrize("data_type", [*NUMBERS, pa.string(), pa.bool_(), pa.date32(), UTC_TIME, pa.timestamp("us")])
@pytest.mark.parametrize("count", [20, pytest.param(400, marks=pytest.mark.slow)])
def test_arrow_and_python_decode_every_cell_alike(data_type, count):
    dice, schema = random.Random(f"{data_type} {count}"), pa.schema([("x", data_type)])
    for _ in range(count):
        value, is_exact = b'{"x": %s}' % random_cell(dice).encode(), dice.random() < 0.5

        by_python = decoded(schema, [b"{,}", value], is_exact=is_exact)[1:]

        assert repr(decoded(schema, [value], is_exact=is_exact)) == repr(by_python), value


def test_unsupported_type_is_rejected():
    with pytest.raises(ValueSchemaError, match=r"a\.b"):
        ValueDecoder(pa.schema([("a", pa.struct([("b", pa.duration("us"))]))]))


def test_ddl_is_split_at_top_level_commas():
    ddl = "id BIGINT, `a, ``b`: DECIMAL(5,2) COMMENT 'x, y', m map<string, struct<a int, b int>>"

    assert list(split_fields(ddl)) == list(split_fields(f"STRUCT<{ddl}>")) == ["id", "a, `b", "m"]
    for invalid in ("id", "id INT,", "id INT, ID INT", "_corrupt_record STRING"):
        with pytest.raises(ValueSchemaError):
            split_fields(invalid)


def test_inference_sees_every_value_and_keeps_text_as_text():
    values = [b'{"n": 1, "day": "2024-01-01", "zip": "007", "none": null, "tags": [], "mixed": 1}'] * 100
    values[50] = b'{"n": 1.5, "mixed": true, "big": 18446744073709551616, "in": {"a": [{"b": 1}]}}'
    values[70] = b'{"deep": ' + b"[" * 500_000 + b"]" * 500_000 + b"}"
    values[90] = b'{"tags": [1], "none": null}'
    fields = {}

    widen(fields, pa.array([*values, *MALFORMED[:6], None]))

    rest = "`tags` array<bigint>, `mixed` string, `big` decimal(38,0), `in` struct<`a` array<struct<`b` bigint>>>"
    assert fields_ddl(fields, unknown=None) == f"`n` double, `day` string, `zip` string, {rest}"
    assert "`none` string" in fields_ddl(fields, unknown="string")


@pytest.mark.parametrize(
    ("usual", "rare", "expected"),
    [
        ("10", "10.5", "double"),
        ("0.5", "0.30000000000000004", "double"),
        ("0.125", "12345678901234567.89", "decimal(38,3)"),
        ("9007199254740993", "0.5", "decimal(38,1)"),
        ("0.5", "9007199254740993", "decimal(38,1)"),
        ("0.1234567890123456789", "1e-25", "decimal(38,25)"),
        ("1e300", "0.1234567890123456789", "string"),
        ("18446744073709551616", "1e-2000000000", "string"),
        ("1", "1" * 39, "string"),
        ("1.5", "1e400", "string"),
        ("1.5", "NaN", "double"),
    ],
)
@pytest.mark.parametrize("index", [0, 300, 599])
def test_inferred_type_keeps_every_digit(usual, rare, expected, index):
    values, fields = [b'{"n": [%s]}' % usual.encode()] * 600, {}
    values[index] = b'{"n": [%s]}' % rare.encode()

    widen(fields, pa.array(values))

    assert fields_ddl(fields, unknown=None) == f"`n` array<{expected}>"


def test_inference_reads_text_by_the_stated_format():
    values = [b'{"price": "1.234,50", "day": "31.12.2024", "zip": "01067", "n": 1}'] * 100
    values[77] = b'{"price": "NA", "day": "", "zip": "10115", "n": "NA"}'
    fields = {}

    widen(fields, pa.array(values), ValueFormat(decimal_comma=True, date_format="dd.MM.yyyy", nulls=["NA"]))

    assert fields_ddl(fields, unknown=None) == "`price` double, `day` date, `zip` string, `n` bigint"


def test_inference_applies_the_time_zone_to_times_but_not_to_dates():
    values = [b'{"day": "01.01.0001", "skipped": "2025-03-30 02:30:00", "at": "2025-03-30 03:30:00"}']
    fields = {}

    widen(fields, pa.array(values), ValueFormat(date_format="dd.MM.yyyy", **BERLIN))

    assert fields_ddl(fields, unknown=None) == "`day` date, `skipped` string, `at` timestamp"


def test_typed_read_renames_a_log_column_that_a_field_hides(tmp_path):
    log = Log(tmp_path)
    writer = log.written[log.add_partition(0)].writer
    writer.in_a_round(writer.plain, b'{"Offset": "x"}', b"no json", None)
    options = {"path": log.root, "valueSchema": "infer"}
    schema = StructType().add("Offset", StringType()).add("_corrupt_record", BinaryType()).add("_offset", LongType())

    ddl = default_schema(parse_read_options(options))
    reader = BatchReader(schema, options)
    (batch,) = reader.read(*reader.partitions())
    log.close()

    assert ddl.startswith("`Offset` string, `_corrupt_record` binary, `key` binary, `headers`")
    assert "`_offset` bigint" in ddl
    assert [tuple(row.values()) for row in batch.to_pylist()] == [
        ("x", None, 0),
        (None, b"no json", 1),
        (None, None, 2),
    ]


def test_encoded_rows_decode_to_the_same_values():
    columns = {
        'te"xt': pa.array(["skipped", 'é"\\\n\0', None]),
        "n": pa.array([0, 2**62, None]),
        "x": pa.array([0.0, 1.0, float("inf")]),
        "price": pa.array([None, Decimal("1.10"), None], pa.decimal128(5, 2)),
        "at": pa.array([0, 1, None], UTC_TIME),
        "day": pa.array([0, 1, None], pa.date32()),
        "nested": pa.array([{"a": [True]}, {"a": [None, False]}, None]),
        "map": pa.array([[("z", 0)], [("k", 1)], None], pa.map_(pa.string(), pa.int32())),
    }
    batch = pa.RecordBatch.from_pydict(columns).slice(1)

    records = encode_rows(batch, key_column="n")

    values = records.column("value").to_pylist()
    assert records.column("key").to_pylist() == [b"%d" % 2**62, None]
    assert decoded(batch.schema, values) == [(*row.values(), False) for row in batch.to_pylist()]
    assert b'"x":1.0,"price":1.10,"at":"1970-01-01T00:00:00.000001Z"' in values[0]
    assert json.loads(values[1])["x"] == "Infinity"


def test_unencodable_column_is_rejected():
    check_encodable(pa.schema([("b", pa.binary()), ("m", pa.map_(pa.int32(), pa.list_(pa.float32())))]))
    with pytest.raises(UnencodableTypeError, match="wait"):
        check_encodable(pa.schema([("wait", pa.list_(pa.duration("us")))]))


def test_typed_stream_may_select_only_fields(tmp_path):
    log = Log(tmp_path)
    writer = log.written[log.add_partition(0)].writer
    writer.in_a_round(writer.plain, b'{"id": 1, "item": "tea"}')
    reader = StreamReader(StructType().add("id", LongType()), {"path": log.root, "valueSchema": "id LONG, item STRING"})

    start = reader.initialOffset()
    (batch,) = reader.read(*reader.partitions(start, reader.latestOffset(start, reader.getDefaultReadLimit())))
    log.close()

    assert batch.to_pylist() == [{"id": 1}]
