"""An Iceberg export survives the library's retries, lost responses, rollbacks and expiry, and others can read it."""

import json
import os
import shutil
import sqlite3
from contextlib import ExitStack, closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from uuid import uuid4

import pyarrow.parquet as pq
import pytest
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.sql import SqlCatalog
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.expressions import EqualTo
from pyiceberg.io.pyarrow import pyarrow_to_schema
from pyiceberg.table import StaticTable
from pyspark.sql.types import ArrayType, DecimalType, MapType, StringType, StructType

from exactlog.errors import (
    ExportConflictError,
    InvalidOptionError,
    OutcomeUnknownError,
    SchemaDiffersError,
    TargetError,
    TargetRestoredError,
)
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.iceberg.cleanup import delete_unused
from exactlog.pipeline.export.iceberg.manifests import Manifests
from exactlog.storage.fs.sync import sync_descriptor
from tests.peers.gate import skip_without_peer
from tests.peers.iceberg_reader import rows_read_by_java
from tests.peers.rest_catalog import running_rest_catalog
from tests.support.export_targets import DAY_MS, Exporter, Iceberg, Record

INNER = StructType().add("a", "short").add("tags", ArrayType(StringType()))
FIELDS = StructType().add("n", "long").add("inner", INNER).add("price", DecimalType(9, 2))
FIELDS.add("names", MapType(StringType(), StringType()))
WIDER = StructType().add("n", "double").add("inner", StructType([*INNER]).add("b", "string"))
WIDER.add(FIELDS["price"]).add(FIELDS["names"])
VALUE = {"inner": {"a": 1, "tags": ["x"]}, "price": 12.5, "names": {"de": "Topf"}}


@pytest.fixture
def table(tmp_path):
    return Iceberg(tmp_path / "my lake" / "orders")


@pytest.fixture
def start(table):
    """Return a function that starts an export of the table."""
    targets = []

    def started(fields=FIELDS, *, upsert=False, **options):
        targets.append(table.target(upsert=upsert))
        return Exporter(targets[-1], export_columns(fields, is_by_date=True, **options))

    yield started
    for target in targets:
        target.close()


def records(*numbers):
    return [Record(b"k", json.dumps(VALUE | {"n": n}).encode(), int(n) % 2 * DAY_MS) for n in numbers]


def numbers(table):
    return sorted(row["value"]["n"] for row in table.rows().to_pylist())


def edited(table, change):
    """Change the table as another program would."""
    with closing(SqlCatalog("default", uri=f"sqlite:///{table.address}/_catalog.db")) as catalog:
        change(catalog.load_table("default.orders"))


def append_and_expire(other):
    other.append(other.scan(limit=0).to_arrow())
    other.maintenance.expire_snapshots().older_than(datetime.now(UTC) + timedelta(days=1)).commit()
    assert len(other.snapshots()) == 1


def roll_back(other):
    other.manage_snapshots().rollback_to_snapshot(other.current_snapshot().parent_snapshot_id).commit()


def test_commit_that_loses_a_race_is_not_retried_by_the_library(table, start, monkeypatch):
    first, second = start(), start()
    edited(
        table, lambda other: other.transaction().set_properties({"commit.retry.num-retries": "9"}).commit_transaction()
    )
    commit_table = SqlCatalog.commit_table

    def overtaken(*arguments):
        monkeypatch.undo()
        first.commit(*records(0, 1))
        return commit_table(*arguments)

    monkeypatch.setattr(SqlCatalog, "commit_table", overtaken)
    with pytest.raises(ExportConflictError):
        second.commit(*records(0, 1))

    assert numbers(table) == [0, 1]
    assert len(table.data_files()) == 2


@pytest.mark.parametrize("error", [CommitFailedException, TimeoutError])
def test_commit_whose_response_is_lost_counts_once(table, start, monkeypatch, error):
    export, commit_table = start(), SqlCatalog.commit_table

    def unanswered(*arguments):
        commit_table(*arguments)
        raise error

    monkeypatch.setattr(SqlCatalog, "commit_table", unanswered)
    export.commit(*records(0, 1))

    assert (numbers(table), export.offset()) == ([0, 1], 2)


def test_commit_that_times_out_is_unknown_and_keeps_its_files(table, start, monkeypatch):
    export, commit_table, late = start(), SqlCatalog.commit_table, []

    def delayed(*arguments):
        late.append(arguments)
        raise TimeoutError

    monkeypatch.setattr(SqlCatalog, "commit_table", delayed)
    with pytest.raises(OutcomeUnknownError):
        export.commit(*records(0, 1))
    commit_table(*late[0])

    assert (numbers(table), start().offset()) == ([0, 1], 2)


def test_files_have_the_field_ids_of_the_table_and_one_day_each(table, start):
    start().commit(*records(0, 1))

    for path in table.data_files():
        assert pyarrow_to_schema(pq.read_schema(path)).as_struct() == table.table().schema().as_struct()
    assert [str(field.transform) for field in table.table().spec().fields] == ["day"]
    assert len(table.table().scan("timestamp >= '1970-01-02T00:00:00+00:00'").plan_files()) == 1


@pytest.mark.peer
def test_java_library_reads_nested_added_and_widened_columns(table, start):
    start().commit(*records(0))
    start(WIDER).commit(Record(None, b'{"n": 1.5, "inner": {"b": "new"}}'))

    with skip_without_peer():
        rows = sorted(rows_read_by_java(str(table.address)), key=lambda row: row["offset"])

    assert [row["value"] for row in rows] == [
        {"n": "0.0", "inner": {"a": "1", "tags": ["x"], "b": None}, "price": "12.50", "names": {"de": "Topf"}},
        {"n": "1.5", "inner": {"a": None, "tags": None, "b": "new"}, "price": None, "names": None},
    ]
    assert (rows[0]["key"], rows[0]["headers"], rows[0]["date"]) == ("6b", [{"name": "h", "value": "76"}], "1970-01-01")


def test_namespace_that_another_run_creates_at_the_same_moment_is_used(table, start, monkeypatch):
    create = SqlCatalog.create_namespace

    def create_second(*arguments):
        create(*arguments)
        raise sqlite3.IntegrityError("UNIQUE constraint failed")

    monkeypatch.setattr(SqlCatalog, "create_namespace", create_second)
    start().commit(*records(0))

    assert table.rows().num_rows == 1


def test_new_table_without_a_location_is_rejected_by_a_sqlite_file(tmp_path):
    with pytest.raises(InvalidOptionError, match="warehouse"):
        Exporter(
            Iceberg("lake.orders").target(catalog=f"sqlite:///{tmp_path}/catalog.db"),
            export_columns(WIDER, is_by_date=True),
        )


def test_table_opens_by_its_directory_without_the_catalog(table, start):
    export = start()
    export.commit(*records(0))
    export.commit(*records(1))

    assert StaticTable.from_metadata(str(table.address)).scan().count() == 2


def test_export_after_a_rollback_brings_the_missing_rows_once(table, start):
    export = start()
    export.commit(*records(0))
    export.commit(*records(1), partition=1)
    export.commit(*records(2))

    edited(table, roll_back)

    with pytest.raises(ExportConflictError):
        export.commit(*records(3))
    assert (start().offset(0), start().offset(1), numbers(table)) == (1, 1, [0, 1])


def test_progress_survives_the_expiry_of_all_export_snapshots(table, start):
    start().commit(*records(0, 1))

    edited(table, append_and_expire)

    assert start().offset() == 2


def test_rollback_that_leaves_no_trusted_progress_is_rejected(table, start):
    export = start()
    export.commit(*records(0))
    export.commit(*records(1))

    edited(table, roll_back)
    edited(table, append_and_expire)

    with pytest.raises(TargetRestoredError):
        start()


def test_rollback_to_before_a_widening_is_rejected(table, start):
    start().commit(*records(0))
    start(WIDER)

    edited(table, roll_back)

    with pytest.raises(TargetRestoredError):
        start(WIDER)


def test_following_export_expires_old_snapshots(table, start):
    export = start()
    setting = {"history.expire.max-snapshot-age-ms": "0"}
    edited(table, lambda other: other.transaction().set_properties(setting).commit_transaction())
    for number in range(3):
        export.commit(*records(number))

    export.target.maintain()

    assert (len(table.table().snapshots()), start().offset(), numbers(table)) == (1, 3, [0, 1, 2])


def test_column_that_another_program_renamed_is_rejected(table, start):
    start().commit(*records(0))

    edited(table, lambda other: other.update_schema().rename_column("value.n", "m").commit())

    with pytest.raises(SchemaDiffersError):
        start()


def test_table_without_its_catalog_or_at_another_place_is_rejected(table, start, tmp_path):
    start().commit(*records(0))
    shutil.copytree(table.address, tmp_path / "orders")
    (table.address / "_catalog.db").unlink()

    for address in (table.address, tmp_path / "orders"):
        with pytest.raises(TargetError):
            Exporter(Iceberg(address).target(), export_columns(FIELDS, is_by_date=True))


def test_named_catalog_chooses_the_location(tmp_path, monkeypatch):
    settings = {"uri": f"sqlite:///{tmp_path}/mine.db", "warehouse": f"file://{tmp_path}/house"}
    for name, value in settings.items():
        monkeypatch.setenv(f"PYICEBERG_CATALOG__MINE__{name.upper()}", value)
    columns = export_columns(FIELDS, is_by_date=False, is_flat=True)

    with closing(Iceberg("shop.orders").target(catalog="mine", partition_by=["n"])) as target:
        Exporter(target, columns).commit(*records(7, 8))

    with closing(SqlCatalog("mine", **settings)) as catalog:
        found = catalog.load_table("shop.orders")
        assert found.scan(EqualTo("n", 8)).to_arrow()["_offset"].to_pylist() == [1]
        assert found.location().startswith(settings["warehouse"])
    with pytest.raises(InvalidOptionError, match="typo"):
        Iceberg("shop.orders").target(catalog="typo").stored_type()
    with pytest.raises(InvalidOptionError):
        Iceberg("orders").target(catalog="mine")


@pytest.mark.slow
def test_rest_catalog_takes_commits_and_wider_types_and_rejects_a_stale_export(tmp_path):
    with running_rest_catalog(tmp_path) as url, ExitStack() as stack:
        targets = [stack.enter_context(closing(Iceberg("shop.orders").target(catalog=url))) for _ in range(2)]
        first, second = (Exporter(target, export_columns(FIELDS, is_by_date=True)) for target in targets)
        first.commit(*records(0, 1))
        with pytest.raises(ExportConflictError):
            second.commit(*records(0, 1))
        Exporter(targets[1], export_columns(WIDER, is_by_date=True)).commit(*records(2.5))

        with closing(RestCatalog("reader", uri=url)) as catalog:
            rows = catalog.load_table("shop.orders").scan().to_arrow()
    assert sorted(value["n"] for value in rows["value"].to_pylist()) == [0, 1, 2.5]


def test_metadata_is_synced_before_the_catalog_points_to_it(table, start, monkeypatch):
    export, synced = start(), set()
    known = set((table.address / "metadata").iterdir())

    def noted(descriptor):
        if table.table().current_snapshot() is None:
            synced.add(os.fstat(descriptor).st_ino)
        sync_descriptor(descriptor)

    monkeypatch.setattr("exactlog.pipeline.export.table.files.sync_descriptor", noted)
    export.commit(*records(0))

    new = set((table.address / "metadata").glob("[!v]*")) - known  # The catalog does not point to the hint's copy.
    assert len(new) == 3
    needed = [*new, table.address / "metadata", *map(Path, table.data_files())]
    assert [each for each in needed if each.stat().st_ino not in synced] == []


def test_integer_and_decimal_widen_without_a_rewrite(table, start):
    start(StructType().add("n", "short").add("price", DecimalType(9, 2)), is_flat=True).commit(*records(2))
    files = table.data_files()

    export = start(StructType().add("n", "long").add("price", DecimalType(30, 2)), is_flat=True)

    assert table.data_files() == files
    export.commit(*records(2**40))
    assert sorted(table.table().scan("n > 1 AND price > 1").to_arrow()["n"].to_pylist()) == [2, 2**40]


@pytest.mark.parametrize("upsert", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_maintenance_compacts_and_deletes_only_files_that_no_snapshot_needs(table, start, upsert):
    export = start(upsert=upsert)
    for n in range(0, 20, 2):
        export.commit(records(n)[0]._replace(key=b"%d" % n))
    with table.editing() as other:
        tagged = other.snapshots()[1].snapshot_id
        other.manage_snapshots().create_tag(tagged, "audit").commit()
        other.transaction().set_properties({"exactlog.history.max-snapshots": "1"}).commit_transaction()
    export.write(records(98))
    for path in table.address.rglob("*.*"):
        os.utime(path, (0, 0))
    export.write(records(99))

    export.target.maintain()

    assert (numbers(table), start(upsert=upsert).offset()) == (list(range(0, 20, 2)), 10)
    assert table.table().scan(snapshot_id=tagged).to_arrow().num_rows == 2
    assert table.table().current_snapshot().summary.operation.value == "replace"
    assert len(table.data_files()) == 4, "the compacted file, two of the tag, and one of a commit in progress"
    assert len(list(table.address.glob("metadata/snap-*"))) == 2
    assert len(list(table.address.glob("metadata/v*.json"))) <= 10


@pytest.mark.slow
def test_upsert_progress_survives_an_expiry_but_not_with_a_rollback(table, start):
    start(upsert=True).commit(*records(0), Record(b"gone", None))
    edited(table, append_and_expire)
    start(upsert=True).commit(*records(1))
    assert (numbers(table), start(upsert=True).offset()) == ([1], 3)
    with pytest.raises(SchemaDiffersError, match="upsert"):
        start()

    edited(table, roll_back)

    with pytest.raises(TargetRestoredError):
        start(upsert=True)


@pytest.mark.peer
def test_upsert_applies_the_delete_file_of_a_java_writer_and_java_reads_the_result(table):
    columns = export_columns(StructType().add("n", "integer"), is_by_date=False)
    with closing(table.target(upsert=True)) as target:
        Exporter(target, columns).commit(*(Record(b"%d" % n, b'{"n": %d}' % n) for n in range(4)))
    with skip_without_peer():
        assert len(rows_read_by_java(str(table.address), "delete-first-row")) == 3
    committed = shutil.move(
        table.address / "metadata/v3.metadata.json", table.address / f"metadata/00002-{uuid4()}.metadata.json"
    )
    for checksum in table.address.glob("metadata/.*.crc"):
        checksum.unlink()
    with table.catalog() as catalog:
        catalog.drop_table("default.orders")
        catalog.register_table("default.orders", str(committed))

    with closing(table.target(upsert=True)) as target:
        wider = export_columns(StructType().add("n", "long"), is_by_date=False)
        Exporter(target, wider).commit(Record(b"2", b'{"n": 9}'))

    assert sorted(int(row["value"]["n"]) for row in rows_read_by_java(str(table.address))) == [1, 3, 9]


@pytest.mark.parametrize("is_enabled", [True, False])
def test_cleanup_deletes_only_unused_files_inside_the_table(tmp_path, is_enabled):
    kind = Iceberg(tmp_path / "orders")
    with closing(kind.target()) as target:
        Exporter(target, export_columns(None, is_by_date=False)).commit(Record(b"k", b"v"))
    with kind.editing() as other, other.transaction() as change:
        change.set_properties({"gc.enabled": str(is_enabled)})
    unused = tmp_path / "orders/data/unused.parquet"
    outside = tmp_path / "orders-imported.parquet"
    for path in (unused, outside):
        path.touch()

    delete_unused(kind.location, kind.table(), {*kind.data_files(), str(outside)}, Manifests())

    assert (unused.exists(), outside.exists(), kind.rows().num_rows) == (not is_enabled, True, 1)
