"""An export writes to tables that other programs create and alter. Spark's cases are in tests/pipeline."""

import pyarrow as pa
import pytest
from deltalake import DeltaTable, Field
from pyiceberg.types import StringType

from exactlog.errors import SchemaDiffersError, TableRuleError, TargetError
from exactlog.testing import Broker
from tests.support.export_targets import TABLES, Delta, Record
from tests.support.spark_in_process import SparkInProcess
from tests.unit.pipeline.export.test_tables import cells, columns_of, record

tables = pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
delta = pytest.mark.parametrize("kind", ["delta"], indirect=True)


def create(kind, *fields):
    if isinstance(kind, Delta):
        DeltaTable.create(kind.address, pa.schema(fields))
        return
    with kind.catalog() as catalog:
        catalog.create_namespace("default")
        catalog.create_table("default.target", pa.schema(fields), location=str(kind.address))


def add_note(kind):
    """Add a column, and fill it in all rows."""
    if isinstance(kind, Delta):
        kind.table().alter.add_columns([Field("note", "string")])
        kind.table().update(new_values={"note": "kept"})
        return
    with kind.editing() as table:
        table.update_schema().add_column("remark", StringType()).commit()
        rows = table.scan().to_arrow().drop_columns("remark")
        table.overwrite(rows.append_column("remark", pa.repeat("kept", len(rows))))
        table.update_schema().rename_column("remark", "note").commit()


@tables
@pytest.mark.parametrize("upsert", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_table_that_was_created_beforehand_keeps_its_types_and_not_null(kind, upsert):
    create(kind, pa.field("n", pa.int32(), nullable=False), pa.field("zip", pa.string()))
    with Broker() as broker:

        def export(value):
            broker.produce("t", value, key=str(value))
            source = {"bootstrap": broker.bootstrap_servers, "topics": ["t"]}
            kind.run(SparkInProcess(), **source, target=kind.address, flatten=True, upsert=upsert)

        export({"n": 1, "zip": 10115})
        export({"n": 2.5, "more": True})
        with pytest.raises(TableRuleError, match="NOT NULL constraint on n"):
            export({"zip": "x"})

    assert cells(kind, "n", "zip", "more") == [(1, "10115", None), (2.5, None, True)]


@tables
def test_table_with_only_unrelated_columns_is_rejected(kind, run):
    create(kind, pa.field("salary", pa.int32()))

    with pytest.raises(SchemaDiffersError):
        run(columns_of())


@tables
@pytest.mark.parametrize("upsert", [pytest.param(False, marks=pytest.mark.slow), True])
def test_column_that_the_owner_added_survives_merges_and_rewrites(kind, run, upsert):
    export = run(columns_of(), upsert=upsert)
    export.commit(record(1), record(2))
    add_note(kind)

    export.commit(record(2))
    run(columns_of("double"), upsert=upsert).commit(record(3))

    assert cells(kind, "n", "note") == [(1, "kept"), *[(2, "kept")] * (not upsert), (2, None), (3, None)]


@tables
def test_schema_that_omits_an_exported_column_is_rejected(run):
    run(columns_of(color="string")).commit(record(1))

    with pytest.raises(SchemaDiffersError, match="color"):
        run(columns_of())


@delta
@pytest.mark.parametrize(
    ("name", "value"), [("appendOnly", "true"), ("setTransactionRetentionDuration", "interval 1 days")]
)
def test_unsupported_feature_stops_a_running_upsert_before_it_commits(kind, run, name, value):
    export = run(columns_of(), upsert=True)
    export.commit(record(1))
    kind.table().alter.set_table_properties({f"delta.{name}": value})

    with pytest.raises(TargetError, match=name):
        export.commit(Record(b"1", None))
    assert (cells(kind, "n"), len(kind.data_files())) == ([(1,)], 1)


@delta
def test_progress_is_read_from_a_checkpoint_without_a_lookup_for_each_partition(kind, run, monkeypatch):
    export = run(columns_of())
    for n in range(12):
        export.commit(record(n), partition=n % 5)
    kind.location.child(f"_delta_log/{1:020d}.json").delete()
    monkeypatch.delattr(DeltaTable, "transaction_version")

    assert list(map(run(columns_of()).offset, range(6))) == [3, 3, 2, 2, 2, 0]


@pytest.mark.parametrize("kind", [TABLES[2]], indirect=True)
def test_idle_run_on_many_partitions_sends_a_few_dozen_requests(kind, run, s3):
    export = run(columns_of())
    for n in range(9):
        export.commit_parts({partition: [record(n)] for partition in range(n, 24, 9)})
    before = s3.request_count()

    assert list(map(run(columns_of()).offset, range(24))) == [1] * 24
    assert s3.request_count() - before <= 60
