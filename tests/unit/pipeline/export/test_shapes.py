"""The width of a table, the names of its columns and the number of its records change no result."""

import json

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from deltalake import Field, QueryBuilder
from pyiceberg.expressions import EqualTo, IsNull, NotNull

from exactlog.client import NewRecord
from exactlog.pipeline.export.table import statistics
from exactlog.pipeline.read.arrow_rows import ROWS_MAX
from exactlog.testing import Broker
from tests.support.export_targets import Delta
from tests.support.spark_in_process import SparkInProcess
from tests.support.table_shapes import FILTERED, REAL_NAMES, growing_rows
from tests.support.wrong_clock import with_client

delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)


@pytest.fixture
def export(kind):
    """Return a function that writes some rows as one batch, and exports them."""

    def run(rows, **options):
        events = [{"op": "c", "after": row, "source": {}} for row in rows] if "unwrap" in options else rows
        records = [
            NewRecord(json.dumps(event).encode(), b"%d" % row["id"]) for row, event in zip(rows, events, strict=True)
        ]
        with_client(broker, lambda client: client.produce("t", records, partition=0))
        where = {"bootstrap": broker.bootstrap_servers, "topics": ["t"], "target": kind.address}
        kind.run(SparkInProcess(), **where, flatten=True, **options)

    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("t", 1)
        yield run


def wrong_filters(kind):
    """Return the filters for which a reader's rows differ from those of a full scan."""
    rows, table = kind.rows(), kind.table()
    wrong = []
    for name, cell in FILTERED.items():
        for text, in_arrow, in_iceberg in (
            (f"{name} = {cell}", pc.field(name) == cell, EqualTo(name, cell)),
            (f"{name} IS NULL", pc.field(name).is_null(), IsNull(name)),
            (f"{name} IS NOT NULL", pc.field(name).is_valid(), NotNull(name)),
        ):
            if isinstance(kind, Delta):
                query = QueryBuilder().register("t", table).execute(f"SELECT id FROM t WHERE {text}")
                results = [table.to_pyarrow_dataset().to_table(["id"], in_arrow), pa.table(query.read_all())]
            else:
                results = [table.scan(in_iceberg, ("id",)).to_arrow()]
            expected = sorted(rows.filter(in_arrow)["id"].to_pylist())
            wrong += [text for each in results if sorted(each["id"].to_pylist()) != expected]
    return wrong


def unmeasured_columns(kind):
    """Return the columns for which some file has no count of NULLs."""
    counts = pa.Table.from_struct_array(pa.table(kind.table().get_add_actions())["null_count"])
    return {name for name in counts.column_names if counts[name].null_count}


@pytest.mark.parametrize("upsert", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "kind", ["delta", *(pytest.param(each, marks=pytest.mark.slow) for each in ("iceberg", "delta-s3"))], indirect=True
)
def test_filter_equals_a_full_scan_after_the_table_has_grown(kind, export, upsert):
    for number, rows in enumerate(growing_rows()):
        export(rows, upsert=upsert, partition_by=["shop"])
        if number == 1 and isinstance(kind, Delta):
            kind.table().create_checkpoint()

    assert sorted(kind.rows()["id"].to_pylist()) == list(range(6))
    assert wrong_filters(kind) == []
    if isinstance(kind, Delta):
        kind.table().alter.set_table_properties({"delta.dataSkippingNumIndexedCols": "100"})
        assert wrong_filters(kind) == []


@delta
def test_filter_finds_a_struct_that_is_null_or_was_added_later(kind, export):
    export([{"id": 1}])
    export([{"id": 2}, {"id": 3, "address": {"zip": 7}}])

    for _ in range(2):
        rows = kind.table().to_pyarrow_dataset()
        assert sorted(rows.to_table(filter=pc.field("address").is_null())["id"].to_pylist()) == [1, 2]
        assert rows.to_table(filter=pc.field("address", "zip") == 7)["id"].to_pylist() == [3]
        kind.table().create_checkpoint()


@delta
def test_new_rows_are_found_by_a_column_that_the_owner_has_added(kind, export):
    export([{"id": 1}])
    kind.table().alter.add_columns([Field("note", "string")])
    export([{"id": 2}])

    assert 2 in kind.table().to_pyarrow_dataset().to_table(filter=pc.field("note").is_null())["id"].to_pylist()


@pytest.mark.slow
@delta
@pytest.mark.parametrize("upsert", [False, True])
def test_upgrade_step_repairs_files_with_too_few_statistics(kind, export, monkeypatch, upsert):
    measured = statistics.measured_columns
    with monkeypatch.context() as released:
        released.setattr(statistics, "measured_columns", lambda schema: measured(schema)[:32])
        released.setattr("exactlog.pipeline.export.delta.target.restated_files", lambda *_: [])
        released.setattr("exactlog.pipeline.export.delta.target.with_null_columns", lambda stats, _: stats)
        for rows in growing_rows():
            export(rows, upsert=upsert)
    # Only older versions of the package misread these files, so the test checks the cause.
    misread = "field_2" if upsert else "_is_deleted"
    assert misread in unmeasured_columns(kind)

    kind.table().optimize.z_order(["_offset"])
    export([{"id": 6}], upsert=upsert)

    assert misread not in unmeasured_columns(kind)
    assert wrong_filters(kind) == []
    assert sorted(kind.rows()["id"].to_pylist()) == list(range(7))


ROUTES = [
    ("delta", {"upsert": True, "unwrap": "debezium"}),
    pytest.param("iceberg", {"upsert": True}, marks=pytest.mark.slow),
    ("parquet", {}),
]


@pytest.mark.parametrize(("kind", "options"), ROUTES, indirect=["kind"])
def test_export_keeps_the_column_names_of_real_files(kind, export, options):
    rows = [{"id": number} | {name: f"{number} {name}" for name in REAL_NAMES} for number in range(2)]
    for row in rows:
        export([row], partition_by=["Sepal.Length", "price ($)"], **options)

    assert kind.rows().select(["id", *REAL_NAMES]).sort_by("id").to_pylist() == rows


@pytest.mark.parametrize(("kind", "options"), ROUTES, indirect=["kind"])
def test_log_batch_that_spans_two_arrow_batches_is_exported(kind, export, options):
    """`make test-lowest` runs this on a PyArrow that mishandles slices."""
    rows = [{"id": number, "s": f"s{number}"} for number in range(ROWS_MAX + 50)]
    export(rows, **options)

    assert kind.rows().select(["id", "s"]).sort_by("id").to_pylist() == rows
    assert kind.rows()["_corrupt_record"].null_count == len(rows)
