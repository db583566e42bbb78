"""JSON values become typed columns, with one row for each value."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from pyspark.sql.types import BinaryType, LongType, StringType, StructType

from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.limited_stream_reader import StreamReader
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import default_schema
from exactlog.pipeline.typed import decode
from exactlog.pipeline.typed.decode import ValueDecoder
from exactlog.pipeline.typed.encode import UnencodableTypeError, check_encodable, encode_rows
from exactlog.pipeline.typed.infer import fields_ddl, widen
from exactlog.pipeline.typed.json_objects import ROWS_IN_PYTHON_MAX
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


def decoded(schema, values):
    """Return a tuple for each value: its fields, then whether it is corrupt."""
    found = ValueDecoder(schema).decode(pa.array(values, pa.binary()))
    assert [column.type for column in found.columns] == schema.types
    return list(zip(*(column.to_pylist() for column in (*found.columns, found.is_corrupt)), strict=True))


@settings(max_examples=60)
@given(st.lists(st.none() | st.integers(0, 99) | st.sampled_from(MALFORMED), min_size=1, max_size=40))
def test_malformed_values_never_shift_rows(items):
    values = [b' {\n "id": %d}\r\n' % item if isinstance(item, int) else item for item in items]

    assert decoded(ID, values) == [(None, True) if isinstance(item, bytes) else (item, False) for item in items]


def test_one_malformed_value_sends_only_its_neighbors_to_python(monkeypatch):
    repaired, repair = [], decode.repair
    monkeypatch.setattr(decode, "repair", lambda value, schema: repaired.append(value) or repair(value, schema))
    values = [b'{"id": %d}' % number for number in range(10_000)]
    values[6_001] = b'{"id": oops}'

    rows = decoded(ID, values)

    assert rows == [(None, True) if number == 6_001 else (number, False) for number in range(10_000)]
    assert 0 < len(repaired) <= ROWS_IN_PYTHON_MAX


def test_text_cells_are_decoded_without_python(monkeypatch):
    monkeypatch.setattr(decode, "repair", lambda *_: pytest.fail("a value was repaired"))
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
        (pa.decimal128(5, 2), "1.555", Decimal("1.56")),
        (pa.decimal128(5, 2), '"1.5"', Decimal("1.50")),
        (pa.decimal128(5, 2), "9999", CORRUPT),
        (pa.decimal128(38, 18), "4933848887325716871822276", CORRUPT),
        (pa.decimal128(38, 0), "9" * 38, Decimal("9" * 38)),
        (pa.list_(pa.decimal128(5, 2)), "[1, 9999]", CORRUPT),
        (pa.decimal128(5, 2), "1e-2000000000", Decimal(0)),
        (pa.decimal128(5, 2), '"1\\u0065-2000000000"', Decimal(0)),
        (pa.decimal128(38, 38), "0." + "3" * 99, Decimal("0." + "3" * 38)),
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


def test_unsupported_type_is_rejected():
    with pytest.raises(ValueSchemaError, match=r"a\.b"):
        ValueDecoder(pa.schema([("a", pa.struct([("b", pa.binary())]))]))


def test_ddl_is_split_at_top_level_commas():
    ddl = "id BIGINT, `a, ``b`: DECIMAL(5,2) COMMENT 'x, y', m map<string, struct<a int, b int>>"

    assert list(split_fields(ddl)) == list(split_fields(f"STRUCT<{ddl}>")) == ["id", "a, `b", "m"]
    for invalid in ("id", "id INT,", "id INT, ID INT", "_corrupt_record STRING"):
        with pytest.raises(ValueSchemaError):
            split_fields(invalid)


def test_inference_sees_every_value_and_keeps_text_as_text():
    values = [b'{"n": 1, "day": "2024-01-01", "zip": "007", "none": null, "tags": [], "mixed": 1}'] * 100
    values[50] = b'{"n": 1.5, "mixed": true, "big": 18446744073709551616, "in": {"a": [{"b": 1}]}}'
    values[70] = b'{"deep": ' + b"[" * 50_000 + b"]" * 50_000 + b"}"
    values[90] = b'{"tags": [1], "none": null}'
    fields = {}

    widen(fields, pa.array([*values, *MALFORMED[:6], None]))

    rest = "`tags` array<bigint>, `mixed` string, `big` decimal(38,0), `in` struct<`a` array<struct<`b` bigint>>>"
    assert fields_ddl(fields, unknown=None) == f"`n` double, `day` string, `zip` string, {rest}"
    assert "`none` string" in fields_ddl(fields, unknown="string")


def test_inference_widens_a_wide_integer_for_a_tiny_fraction():
    fields = {}

    widen(fields, pa.array([b'{"n": 18446744073709551616}'] * 20 + [b'{"n": 1e-2000000000}']))

    assert fields == {"n": "double"}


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
