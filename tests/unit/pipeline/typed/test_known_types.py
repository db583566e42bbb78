"""A value keeps its type from a file or a DataFrame to a table, and an inferred column never reinterprets one."""

import struct
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.cli.main import main
from exactlog.pipeline import export_delta, read_arrow
from exactlog.pipeline.typed.infer import widen
from exactlog.pipeline.typed.shapes import fields_ddl
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.support.export_targets import Delta, Iceberg, Parquet
from tests.support.spark_in_process import SparkInProcess
from tests.unit.pipeline.typed.test_decode import CORRUPT, UTC_TIME, decoded

SPARK = {"org.apache.spark.version": "4.0.0", "org.apache.spark.sql.parquet.row.metadata": "{}"}
LOCAL_TIME = pa.timestamp("us")
MONEY = pa.decimal128(12, 2)


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


@pytest.fixture
def file(tmp_path):
    return tmp_path / "rows.parquet"


def write(file, columns, notes=None):
    table = pa.table(columns)
    plain = {"store_schema": False, "compression": "none"}
    with pq.ParquetWriter(file, table.schema, use_deprecated_int96_timestamps=True, **plain) as writer:
        writer.write_table(table, row_group_size=3_000)
        writer.add_key_value_metadata(notes or {})


def load(broker, file):
    return main(["-b", broker.bootstrap_servers, "pipeline", "load", str(file), "rows"])


def read(broker, *names):
    return read_arrow(bootstrap=broker.bootstrap_servers, flatten=True).read_all().select(names).to_pydict()


def export(broker, tmp_path, run=export_delta, **options):
    return run(SparkInProcess(), bootstrap=broker.bootstrap_servers, target=tmp_path / "lake", flatten=True, **options)


@pytest.mark.parametrize(("notes", "zone", "repeats"), [(SPARK, UTC, 1), (None, None, 1_100)])
def test_int96_times_of_any_year_keep_their_values_at_any_depth(broker, file, notes, zone, repeats):
    times = [None, *(datetime(year, 12, 31, 23, 59, 59, 999_999, zone) for year in (1, 1969, 9999))] * repeats
    columns = {"at": times, "spans": [each and [{"end": each}] for each in times]}
    maps = [each and [("end", each)] for each in times]
    write(file, columns | {"named": pa.array(maps, pa.map_(pa.string(), UTC_TIME))}, notes)

    assert load(broker, file) == 0
    assert read(broker, "at", "spans", "named") == columns | {"named": maps}


def test_int96_time_keeps_its_nanoseconds_in_the_year_9999(broker, file):
    write(file, {"at": [datetime(9999, 12, 31, 0, 0, 1, tzinfo=UTC)]})
    file.write_bytes(file.read_bytes().replace(struct.pack("<q", 10**9), struct.pack("<q", 10**9 + 7)))

    assert load(broker, file) == 0
    assert read(broker, "at") == {"at": ["9999-12-31T00:00:01.000000007"]}


@pytest.mark.parametrize(("year", "is_loaded"), [(1, False), (1583, True)])
def test_legacy_calendar_is_rejected_only_where_it_differs(broker, file, year, is_loaded):
    write(file, {"day": [date(year, 1, 1)]}, SPARK | {"org.apache.spark.legacyDateTime": ""})

    assert (load(broker, file) == 0) == is_loaded


def test_columns_of_nulls_reach_the_table_with_their_types(broker, file, tmp_path):
    types = {"n": pa.int64(), "note": pa.string(), "is_paid": pa.bool_(), "tags": pa.list_(pa.string())}
    columns = {name: pa.nulls(1, data_type) for name, data_type in types.items()}
    columns["part"] = pa.array([{"a": 1}], pa.struct({"a": pa.int64(), "b": pa.int64()}))
    write(file, columns | {"untyped": pa.nulls(1)})
    load(broker, file)
    lines = []

    export(broker, tmp_path, progress=lines.append)

    assert Delta(tmp_path / "lake").rows().select(list(columns)).equals(pa.table(columns))
    assert "'untyped'" in "\n".join(lines)


def test_stored_struct_gains_the_keys_of_a_declared_map(broker, file, tmp_path):
    broker.produce("rows", {"stock": {"tea": 1}})
    export(broker, tmp_path)
    write(file, {"stock": pa.array([[("rum", 2)]], pa.map_(pa.string(), pa.int64()))})
    load(broker, file)

    export(broker, tmp_path)

    assert {"tea": None, "rum": 2} in Delta(tmp_path / "lake").rows()["stock"].to_pylist()


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", [Delta, Iceberg, Parquet])
@pytest.mark.parametrize("misfit", [{"zip": "04109"}, {"record_date": "2001-02-03"}], ids=["value", "field"])
def test_later_export_neither_forces_a_value_nor_overwrites_a_field(broker, tmp_path, kind, misfit):
    values = [b'{"zip":80331}', b'{"zip":1,"_corrupt_record":"mine"}']
    for value in values:
        broker.produce("rows", value)
        export(broker, tmp_path, kind.run)
    broker.produce("rows", misfit)

    with pytest.raises(ValueSchemaError, match=next(iter(misfit))):
        export(broker, tmp_path, kind.run)

    rows = kind(tmp_path / "lake").rows().sort_by("_offset")
    assert rows["zip"].to_pylist() == [80331, 1]
    assert rows["_corrupt_record"].to_pylist() == [None, values[1]]


@pytest.mark.parametrize(
    ("data_type", "text", "expected"),
    [
        *((pa.int64(), text, CORRUPT) for text in ('"007"', '"+4930"', '"12E4"', '"7.0"', '""')),
        (pa.int64(), '"7"', 7),
        (pa.float64(), '"1.10"', CORRUPT),
        (pa.float64(), '"Infinity"', float("inf")),
        (pa.float32(), "16777217", CORRUPT),
        (pa.float32(), "0.1", 0.10000000149011612),
        (MONEY, '"007"', CORRUPT),
        (MONEY, '"7.50"', Decimal("7.5")),
        (pa.list_(MONEY), '[1, null, "007"]', CORRUPT),
        (pa.date32(), "20240115", CORRUPT),
        (UTC_TIME, "60", CORRUPT),
        (UTC_TIME, '"2024-01-15T10:00:00"', CORRUPT),
        (UTC_TIME, '"2024-01-15"', datetime(2024, 1, 15, tzinfo=UTC)),
        (LOCAL_TIME, '"2024-01-15T10:00:00+02:00"', CORRUPT),
    ],
)
def test_inferred_column_marks_a_value_that_it_would_reinterpret(data_type, text, expected):
    row = (None, True) if expected is CORRUPT else (expected, False)
    for before in ([], [b"{}"], [b"{,}"]):
        values = [*before, b'{"x": %s}' % text.encode()]

        assert decoded(pa.schema({"x": data_type}), values, is_exact=True)[-1] == row


def test_quoted_decimal_after_a_number_is_read_by_the_stated_comma():
    rows = decoded(pa.schema({"größe": MONEY}), [b"{}", rb'{"gr\u00f6\u00dfe": "1.200"}'], decimal_comma=True)

    assert rows[1] == (1200, False)


def test_one_text_among_many_decimals_makes_the_field_text():
    fields = {}

    widen(fields, pa.array([b'{"n": 18446744073709551616}'] * 300 + [b'{"n": "007"}']))

    assert fields_ddl(fields, unknown=None) == "`n` string"


@pytest.mark.parametrize(
    ("exact", "expected"), [("3.10", [3.1, 1.5]), ("12345678901234567.89", ["12345678901234567.89", "1.5"])]
)
def test_declared_decimals_and_doubles_are_doubles_if_that_keeps_every_digit(broker, tmp_path, exact, expected):
    for name, cells in {"a": pa.array([Decimal(exact)], pa.decimal128(38, 2)), "b": pa.array([1.5])}.items():
        write(tmp_path / f"{name}.parquet", {"total": cells, "parts": pa.ListArray.from_arrays([0, 1], cells)})
    load(broker, tmp_path)

    export(broker, tmp_path)

    assert read(broker, "total", "parts") == {"total": expected, "parts": [[each] for each in expected]}
    assert Delta(tmp_path / "lake").rows().sort_by("_offset")["total"].to_pylist() == expected
