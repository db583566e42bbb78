"""A Parquet value arrives as its writer meant it, or its column is rejected by name."""

import json
from datetime import datetime
from types import SimpleNamespace
from uuid import UUID

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.connection import connection_to
from exactlog.pipeline.load.file_reader import open_file
from exactlog.pipeline.load.plan import LoadOptions, plan_load

# In the footer's Thrift encoding: the converted type UTF8 and the logical type STRING, and those of two other types.
STRING, ENUM, BSON = b"\x25\x00\x4c\x1c", b"\x25\x08\x4c\x4c", b"\x25\x28\x4c\xdc"


@pytest.fixture
def file(tmp_path):
    return tmp_path / "a.parquet"


def rows(file):
    (load,) = plan_load([str(file)], LoadOptions(connection=connection_to("127.0.0.1:9092"), topic="t"))
    with open_file(load.source, load.reading, say=pytest.fail) as opened:
        batches = opened.rows(SimpleNamespace(update=lambda *_: None))
        return [json.loads(value) for batch in batches for value in batch["value"].to_pylist()]


def write_text_as(logical_type, file, columns):
    """Arrow cannot write these types, so this changes the type of each text column in the footer."""
    pq.write_table(pa.table(columns), file, store_schema=False, use_deprecated_int96_timestamps=True)
    file.write_bytes(file.read_bytes().replace(STRING, logical_type))


def test_enum_is_text_at_any_depth(file):
    columns = {
        "raw": [b"\xff"],
        "status": ["PAID"],
        "steps": [[{"at": datetime(2025, 3, 1), "to": "OPEN"}]],  # noqa: DTZ001  the old timestamps have no zone
        "counts": pa.array([[("NEW", 1)]], pa.map_(pa.string(), pa.int8())),
    }
    write_text_as(ENUM, file, columns)

    assert pq.read_schema(file).field("status").type == pa.binary()
    steps = [{"at": "2025-03-01T00:00:00.000000", "to": "OPEN"}]
    assert rows(file) == [{"raw": "/w==", "status": "PAID", "steps": steps, "counts": {"NEW": 1}}]


def test_bson_is_rejected_by_name(file):
    write_text_as(BSON, file, {"id": [1], "document": ["x"]})

    with pytest.raises(InputError, match=r"column document .*BSON"):
        rows(file)


@pytest.mark.peer
@pytest.mark.parametrize("value", ["interval 3 day", "[interval 3 day]", "{'size': 1}::variant"])
def test_interval_and_variant_of_duckdb_are_rejected_by_name(file, value):
    pytest.importorskip("duckdb").sql(f"select 1 as id, {value} as odd").write_parquet(str(file))

    with pytest.raises(InputError, match=r"column odd .*(INTERVAL|VARIANT)"):
        rows(file)


@pytest.mark.parametrize("column", [pa.array([1], pa.duration("us")), pa.array([[1]], pa.list_(pa.duration("s")))])
def test_duration_is_rejected_with_the_name_of_its_file(file, column):
    pq.write_table(pa.table({"wait": column}), file)

    with pytest.raises(InputError, match=r"column wait of \S+\.parquet .*duration"):
        rows(file)


def test_uuid_is_text(file):
    ids = pa.array([UUID(int=7).bytes], pa.uuid())
    pq.write_table(pa.table({"id": ids}), file)

    assert rows(file) == [{"id": str(UUID(int=7))}]


def write_period(file, frequency, count):
    notes = {"ARROW:extension:name": "pandas.period", "ARROW:extension:metadata": json.dumps({"freq": frequency})}
    pq.write_table(pa.table([[count, None]], pa.schema([pa.field("when", pa.int64(), metadata=notes)])), file)


@pytest.mark.parametrize(
    ("frequency", "count", "text"),
    [
        ("Y-DEC", 55, "2025"),
        ("A-JUN", 55, "2025"),
        ("Q-DEC", 220, "2025Q1"),
        ("Q-MAR", -1, "1969Q4"),
        ("M", 660, "2025-01"),
        ("2M", 660, "2025-01"),
        ("W-SUN", 2873, "2025-01-13/2025-01-19"),
        ("W-MON", 2873, "2025-01-14/2025-01-20"),
        ("D", 20103, "2025-01-15"),
        ("h", 482482, "2025-01-15T10:00"),
        ("min", 28948940, "2025-01-15T10:20"),
    ],
)
def test_period_of_pandas_is_text(file, frequency, count, text):
    write_period(file, frequency, count)

    assert rows(file) == [{"when": text}, {"when": None}]


def test_business_day_is_rejected_by_name(file):
    write_period(file, "B", 1)

    with pytest.raises(InputError, match="column when "):
        rows(file)


@pytest.mark.parametrize(("name", "count", "has_ids"), [("id", 5_000, True), (None, 5_000, False), ("id", 7, False)])
def test_range_index_of_pandas_is_a_column_if_it_has_a_name_and_fits(file, name, count, has_ids):
    index = {"kind": "range", "name": name, "start": 100, "stop": 10_100, "step": 2}
    notes = {"pandas": json.dumps({"index_columns": [index]})}
    pq.write_table(pa.table({"n": range(count)}, metadata=notes), file)

    assert rows(file) == [{"n": n, "id": 100 + 2 * n} if has_ids else {"n": n} for n in range(count)]
