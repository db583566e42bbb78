"""Flat tables answer filters correctly from their statistics, and gain columns. No JVM is needed."""

import json
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from deltalake import QueryBuilder
from pyspark.sql.types import DecimalType, StructType

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.table.statistics import ColumnStatistics
from tests.support.export_targets import Delta, Exporter, Iceberg, Parquet, Record

MIDNIGHT = "2024-01-01T00:00:00"
CELLS = {
    "x": ("double", [1.5, "NaN", "-Infinity", None], "x > 1 AND x < 2"),
    "single": ("float", [0.1, 0.2, None, 0.3], "single < 0.15"),
    "tiny": (DecimalType(38, 18), ["1e-18", "12345678901234567890.1", "-5", None], "tiny BETWEEN 0 AND 1"),
    "wide": (DecimalType(38, 0), ["1" * 30, "10000000000000000", "7", None], f"wide > {'1' * 18}"),
    "at": ("timestamp", [f"{MIDNIGHT}.0015Z", f"{MIDNIGHT}.001Z", "1900-01-01", None], f"at > '{MIDNIGHT}.0012Z'"),
    "wall": ("timestamp_ntz", [f"{MIDNIGHT}.0009", MIDNIGHT, None, None], f"wall > '{MIDNIGHT}.0005'"),
    "day": ("date", ["0001-01-01", "2024-01-01", None, None], "day < '1000-01-01'"),
    "text": ("string", ["z" * 100, "z" * 64, "", None], f"text > '{'z' * 70}'"),
    "flag": ("boolean", [True, False, None, False], "flag"),
}
"""For each column: its type, its cell in each of four files, and a filter that only the first cell passes."""


def value_type(names):
    fields = StructType().add("id", "long")
    for name in names:
        fields.add(name, CELLS[name][0])
    return fields


def export(kind, fields, *rows):
    """Export each row to a file of its own."""
    with closing(kind.target()) as target:
        exporter = Exporter(target, export_columns(fields, is_by_date=True, is_flat=True))
        for row in rows:
            exporter.commit(Record(None, json.dumps(row).encode()))


def test_statistics_never_hide_or_change_a_row(tmp_path):
    kind = Delta(tmp_path / "t")
    rows = [{"id": index} | {name: cells[index] for name, (_, cells, _) in CELLS.items()} for index in range(4)]

    export(kind, value_type(CELLS), *rows)

    queries = QueryBuilder().register("t", kind.table())
    for _, _, condition in CELLS.values():
        found = pa.table(queries.execute(f"SELECT id FROM t WHERE {condition}").read_all())
        assert found["id"].to_pylist() == [0], condition
    first = {"tiny": Decimal("1e-18"), "wide": Decimal("1" * 30), "day": date(1, 1, 1), "text": "z" * 100, "x": 1.5}
    for name, cell in (first | {"at": datetime(2024, 1, 1, 0, 0, 0, 1500, UTC)}).items():
        assert kind.table().to_pyarrow_dataset().to_table(filter=pc.field(name) == cell)["id"].to_pylist() == [0]
    assert kind.table().to_pyarrow_dataset().to_table(filter=pc.field("x") < 0)["id"].to_pylist() == [2]
    assert kind.rows().sort_by("id")["wide"].to_pylist() == [Decimal("1" * 30), 10**16, 7, None]
    assert kind.rows().sort_by("id")["tiny"].to_pylist()[1:] == [Decimal("12345678901234567890.1"), -5, None]


def test_bounds_enclose_the_values_of_all_row_groups():
    statistics = ColumnStatistics()
    for n, x in ((5, 1.0), (-1, float("nan")), (None, 2.0)):
        columns = {"n": pa.array([n], pa.int64()), "x": [x], "text": ["é" * 100], "at": [datetime.max], "list": [[1]]}  # noqa: DTZ901
        statistics.add(pa.table(columns))

    assert json.loads(statistics.as_delta_stats()) == {
        "numRecords": 3,
        "minValues": {"n": -1, "x": "-Infinity", "text": "é" * 64, "at": "9999-12-31T23:59:59.999"},
        "maxValues": {"n": 5, "x": "Infinity", "text": "é" * 64 + "\U0010ffff", "at": "9999-12-31T23:59:59.999999"},
        "nullCount": {"n": 1, "x": 0, "text": 0, "at": 0},
    }


@pytest.mark.parametrize("kind_of", [Delta, pytest.param(Iceberg, marks=pytest.mark.slow)])
def test_flat_table_gains_a_time_without_a_zone(kind_of, tmp_path):
    kind = kind_of(tmp_path / "t")
    export(kind, value_type([]), {"id": 0})

    export(kind, value_type(["wall"]), {"id": 1, "wall": "2024-01-01 10:00"})

    assert kind.rows().sort_by("id")["wall"].to_pylist() == [None, datetime.fromisoformat("2024-01-01 10:00")]


def test_field_that_a_directory_name_would_hide_is_rejected(tmp_path):
    with pytest.raises(ExactlogError, match="Batch"):
        export(Parquet(tmp_path / "t"), StructType().add("Batch", "long"), {"Batch": 7})
