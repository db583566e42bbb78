"""A filter finds NaN in an exported file, although Parquet's bounds cannot show it."""

import json

import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from pyspark.sql.types import ArrayType, DoubleType, MapType, StringType, StructType

from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.table import files
from tests.support.export_targets import KINDS, Exporter, Record

POINT = StructType().add("x", "float").add("y", "double")
FIELDS = (
    StructType()
    .add("x", "double")
    .add("y", "double")
    .add("point", POINT)
    .add("series", ArrayType(POINT))
    .add("named", MapType(StringType(), DoubleType()))
)


def reading(x):
    point = {"x": x, "y": 2.5}
    return Record(None, json.dumps(point | {"point": point, "series": [point], "named": {"a": x}}).encode())


def export(kind, *readings):
    exporter = Exporter(kind.target(), export_columns(FIELDS, is_by_date=False, is_flat=True))
    exporter.commit(*map(reading, readings))
    exporter.target.close()


def unbounded_in(path):
    group = pq.read_metadata(path).row_group(0)
    return {each.path_in_schema for each in map(group.column, range(group.num_columns)) if not each.is_stats_set}


@pytest.mark.parametrize("name", KINDS)
def test_filter_finds_nan_and_the_other_columns_keep_their_bounds(name, tmp_path):
    kind = KINDS[name](tmp_path / "target")

    export(kind, 1.5, "NaN", 1.5)

    (path,) = kind.data_files()
    assert unbounded_in(path) == {"x", "point.x", "series.list.element.x", "named.key_value.value"}
    dataset = kind.table().to_pyarrow_dataset() if name == "delta" else ds.dataset(path)
    for field in (ds.field("x"), ds.field("point", "x")):
        assert dataset.to_table(filter=field != 1.5).num_rows == 1
    if name == "iceberg":
        found = [kind.table().scan(row_filter=text).to_arrow().num_rows for text in ("x != 1.5", "x IS NAN", "x = 1.5")]
        assert found == [1, 1, 2]


def test_duckdb_finds_nan(tmp_path):
    duckdb = pytest.importorskip("duckdb")
    kind = KINDS["parquet"](tmp_path / "target")

    export(kind, 1.5, "NaN", 1.5)

    assert len(duckdb.read_parquet(kind.data_files()).filter("x != 1.5").fetchall()) == 1


def test_nan_in_a_later_row_group_starts_a_file_without_bounds(tmp_path, monkeypatch):
    monkeypatch.setattr(files, "ROW_GROUP_BYTES", 1)
    layout = files.FileLayout(KINDS["parquet"](tmp_path).location, names=files.LogNames(has_positions=False))

    written = files.write_files((pa.table({"x": [1.5, x]}) for x in (1.5, float("nan"), 1.5, float("nan"))), layout)

    assert [(file.row_count, unbounded_in(tmp_path / file.path)) for file in written] == [(2, set()), (6, {"x"})]
    assert ds.dataset(tmp_path).to_table(filter=ds.field("x") != 1.5).num_rows == 2
