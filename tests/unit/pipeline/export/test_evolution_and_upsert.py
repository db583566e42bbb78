"""New fields and upserts in an export's target, without a JVM."""

from datetime import UTC, datetime

import pyarrow as pa
import pytest
from deltalake import DeltaTable
from pyspark.sql.types import StructType

from exactlog.pipeline.export.columns import ExportColumns
from exactlog.pipeline.export.delta import delta_target
from exactlog.pipeline.export.driver import ExportConflictError, SchemaDiffersError
from exactlog.pipeline.export.evolution import value_type_of
from exactlog.pipeline.export.parquet import parquet_target
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.tasks import decode_written, write_rows
from exactlog.pipeline.schema import arrow_schema

ID = StructType().add("id", "long")
WIDER = StructType().add("id", "long").add("color", "string")


def columns_of(value_type):
    rows = StructType().add("key", "binary").add("value", value_type).add("_corrupt_record", "binary")
    rows.add("topic", "string").add("partition", "integer").add("offset", "long").add("timestamp", "timestamp")
    return ExportColumns(arrow_schema(rows), rows, StructType([*rows.fields]).add("date", "date"), value_type)


class Export:
    """Commits (key, value) pairs to a target, as the driver and its tasks do."""

    def __init__(self, target, value_type=ID):
        self.target, self.columns = target, columns_of(value_type)
        target.open(self.columns)

    def commit(self, *records, partition=0, day=1):
        done = self.target.exported("id", partition)
        start, when = done.offset if done else 0, datetime(2026, 1, day, tzinfo=UTC)
        rows = [
            {"key": key, "topic": "t", "partition": partition, "offset": offset, "timestamp": when}
            | {"_corrupt_record" if isinstance(value, bytes) else "value": value}
            for offset, (key, value) in enumerate(records, start)
        ]
        batch = pa.RecordBatch.from_pylist(rows, schema=self.columns.read_schema)
        (written,) = write_rows([batch], root=str(self.target.root()), is_by_date=True)
        files = [decode_written(text) for text in written.column(0).to_pylist()]
        key = ("id", partition)
        self.target.commit(files, {key: ExportedUpTo(start + len(rows))}, before={key: done and start})


def table_of(path):
    rows = DeltaTable(path).to_pyarrow_table().sort_by("offset").to_pylist()
    return [(row["key"], row["_corrupt_record"] or row["value"]) for row in rows]


@pytest.mark.parametrize("target_of", [delta_target, parquet_target])
def test_target_gains_fields_but_never_loses_or_changes_one(target_of, tmp_path):
    target = target_of(tmp_path / "t")
    assert target.stored_type() is None
    Export(target).commit((b"a", {"id": 1}))

    Export(target, WIDER).commit((b"b", {"id": 2, "color": "red"}))

    assert value_type_of(target.stored_type()) == WIDER
    for other in (ID, StructType().add("id", "string").add("color", "string")):
        with pytest.raises(SchemaDiffersError):
            Export(target, other)
    if target_of is delta_target:
        assert table_of(tmp_path / "t") == [(b"a", {"id": 1, "color": None}), (b"b", {"id": 2, "color": "red"})]
    target.close()


def test_upsert_keeps_the_latest_row_and_applies_tombstones(tmp_path):
    export = Export(delta_target(tmp_path, upsert=True))
    export.commit((b"a", {"id": 1}), (b"a", {"id": 2}), (b"b", {"id": 3}), (b"c", {"id": 4}), (None, {"id": 5}), day=2)
    export.commit((b"a", {"id": 0}), (b"never seen", None), partition=1, day=1)  # changes no row
    export = Export(delta_target(tmp_path, upsert=True), WIDER)

    export.commit((b"b", None), (b"c", b"no json"), (None, {"id": 6, "color": "red"}), day=3)

    assert table_of(tmp_path) == [
        (b"a", {"id": 2, "color": None}),
        (None, {"id": 5, "color": None}),
        (b"c", b"no json"),
        (None, {"id": 6, "color": "red"}),
    ]
    assert [export.target.exported("id", partition).offset for partition in (0, 1)] == [8, 2]
    with pytest.raises(SchemaDiffersError):
        Export(delta_target(tmp_path), WIDER)


def test_second_of_two_concurrent_upserts_conflicts(tmp_path):
    first, second = (Export(delta_target(tmp_path, upsert=True)) for _ in range(2))
    first.commit((b"a", {"id": 1}), (None, {"id": 2}))

    with pytest.raises(ExportConflictError):
        second.commit((b"a", {"id": 1}), (None, {"id": 2}))
    assert len(table_of(tmp_path)) == 2
