"""Partition columns, wider types, invisible files and maintenance, for every kind of target."""

import json
import os
import time
from collections import Counter
from contextlib import closing
from importlib.util import find_spec

import duckdb
import pytest
from deltalake import DeltaTable, write_deltalake
from msgspec.structs import replace
from pyspark.sql.types import StructType

from exactlog.errors import (
    ExactlogError,
    ExportConflictError,
    FilesMissingError,
    InvalidOptionError,
    SchemaDiffersError,
)
from exactlog.log import open_partition
from exactlog.pipeline.export.columns.evolution import DigitsLostError
from exactlog.pipeline.export.columns.export_columns import export_columns
from exactlog.pipeline.export.delta.log import storage_options
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.table.files import write_files
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError
from tests.support.export_targets import TABLES, Delta, Exporter, Iceberg, Parquet, Record, commit
from tests.support.spark_in_process import SparkInProcess

SHOPS = ["plain", "a/b c%41=é#?", "a_b_c_41____", "..", None]


def columns_of(n="long", *, is_flat=True, **more):
    fields = StructType().add("n", n).add("shop", "string").add("is_open", "boolean").add("day", "date")
    for name, data_type in more.items():
        fields.add(name, data_type)
    return export_columns(fields, is_by_date=False, is_flat=is_flat)


def record(n, **fields):
    return Record(b"%d" % n, json.dumps({"n": n, **fields}).encode())


def cells(kind, *names):
    return [tuple(row[name] for name in names) for row in kind.rows().sort_by("_offset").to_pylist()]


def test_partition_values_are_read_back_exactly(kind):
    with closing(kind.target(partition_by=["shop"])) as target:
        Exporter(target, columns_of()).commit(*(record(n, shop=shop) for n, shop in enumerate(SHOPS * 2)))

    assert cells(kind, "n", "shop") == list(enumerate(SHOPS * 2))
    assert len(kind.data_files()) == len(SHOPS)
    with pytest.raises(SchemaDiffersError):
        Exporter(kind.target(partition_by=["n"]), columns_of())


@pytest.mark.parametrize("kind", TABLES, indirect=True)
def test_table_is_partitioned_by_several_columns_of_any_type(kind):
    with closing(kind.target(partition_by=["is_open", "day", "n"])) as target:
        Exporter(target, columns_of()).commit(record(-1, is_open=True, day="2026-02-03"), record(2))

    assert [(n, is_open, str(day)) for n, is_open, day in cells(kind, "n", "is_open", "day")] == [
        (-1, True, "2026-02-03"),
        (2, None, "None"),
    ]


@pytest.mark.sample(3)
@pytest.mark.parametrize("time_type", ["timestamp", "timestamp_ntz"])
def test_target_is_partitioned_by_the_day_and_month_of_its_columns(kind, run, time_type):
    times = ["1969-12-31T23:59:59", "9999-12-31T00:00:00", None]
    for n, at in enumerate(times):
        export = run(columns_of(at=time_type), partition_by=["day(at)", "month(day)"])
        export.commit(record(n, at=at, day=at and at[:10]))
        export.target.close()

    if isinstance(kind, Iceberg):
        found = {(task.file.partition[0], task.file.partition[1]) for task in kind.table().scan().plan_files()}
        assert found == {(-1, -1), (2_932_896, 96_359), (None, None)}
    else:
        found = [tuple(map(str, row)) for row in cells(kind, "at_day", "day_month")]
        assert found == [("1969-12-31", "1969-12-01"), ("9999-12-31", "9999-12-01"), ("None", "None")]


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
def test_upsert_moves_a_row_to_its_new_month(kind, run):
    export = run(columns_of(), upsert=True, partition_by=["month(day)", "is_open"])
    export.commit(*(record(n, day="2026-01-31", is_open=True) for n in range(3)))

    export.commit(record(1, day="2026-01-02", is_open=True), record(2, day="2026-02-01", is_open=True))

    assert [str(day) for (day,) in cells(kind, "day")] == ["2026-01-31", "2026-01-02", "2026-02-01"]
    assert Counter(path.split("day_month=")[1][:7] for path in kind.data_files()) == {"2026-01": 2, "2026-02": 1}


def test_empty_partition_value_is_kept_or_marked_as_corrupt(kind):
    with closing(kind.target(partition_by=["shop"])) as target:
        Exporter(target, columns_of()).commit(record(0, shop=""), record(1, shop="a"))

    first = ("", None) if isinstance(kind, Iceberg) else (None, record(0, shop="").value)
    assert cells(kind, "shop", "_corrupt_record") == [first, ("a", None)]


@pytest.mark.parametrize(
    ("name", "is_flat", "hint"), [("shop", False, "flatten"), ("shops", True, "shop"), ("key", False, "string")]
)
def test_unfit_partition_column_creates_no_target(tmp_path, name, is_flat, hint):
    for each in (Delta, Iceberg, Parquet):
        with pytest.raises(InvalidOptionError) as raised:
            Exporter(each(tmp_path / "t").target(partition_by=[name]), columns_of(is_flat=is_flat))
        assert hint in raised.value.hint
    assert list(tmp_path.iterdir()) == []


def test_target_gains_nested_fields_but_never_loses_or_changes_one(kind):
    narrow, wide = columns_of(is_flat=False), columns_of(is_flat=False, color="string")
    with closing(kind.target()) as target:
        assert target.stored_type() is None
        Exporter(target, narrow).commit(record(1))

        Exporter(target, wide).commit(record(2, color="red"))

        assert target.stored_type() == wide.written_type
    for other in (narrow, columns_of("string", is_flat=False, color="string")):
        with pytest.raises(SchemaDiffersError):
            Exporter(kind.target(), other)
    if not isinstance(kind, Parquet):
        assert [value["color"] for value in kind.rows().sort_by("offset")["value"].to_pylist()] == [None, "red"]


@pytest.mark.parametrize("kind", TABLES, indirect=True)
def test_wider_type_rewrites_the_table_and_keeps_its_progress(kind):
    with closing(kind.target(partition_by=["shop"])) as old, closing(kind.target(partition_by=["shop"])) as new:
        narrow = Exporter(old, columns_of())
        narrow.commit(record(10, shop="a"), record(11))

        Exporter(new, columns_of("double", more="string")).commit(Record(None, b'{"n": 10.5, "more": "x"}'))

        with pytest.raises(ExportConflictError):
            narrow.commit(record(12), partition=1)
    assert cells(kind, "n", "shop", "more") == [(10.0, "a", None), (11.0, None, None), (10.5, None, "x")]


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
def test_wider_type_that_would_lose_a_digit_leaves_the_target_usable(kind):
    with closing(kind.target()) as target:
        export = Exporter(target, columns_of())
        for n in (1, 2**60 + 1, 2):
            export.commit(record(n))
        layout = target.layout()

        with pytest.raises(DigitsLostError):
            target.open(columns_of("double"))
        export.commit(record(3))

        assert target.layout() == layout
    assert (cells(kind, "n"), len(kind.data_files())) == ([(1,), (2**60 + 1,), (2,), (3,)], 4)


@pytest.mark.slow
def test_columns_with_awkward_names_partition_a_table(kind):
    columns = columns_of(**{"unit price": "string", "a.b": "long", "größe": "double"})
    with closing(kind.target(partition_by=["unit price", "a.b"])) as target:
        Exporter(target, columns).commit(record(1, **{"unit price": "x", "a.b": 2, "größe": 1.5}))

    assert cells(kind, "unit price", "a.b", "größe") == [("x", 2, 1.5)]


def test_file_that_the_driver_cannot_see_is_not_committed(kind):
    with closing(kind.target()) as target:
        export = Exporter(target, columns_of())
        export.commit(record(0))
        for change in ({"path": "elsewhere.parquet"}, {"size_bytes": 1}):
            (file,) = export.write([record(1)])
            with pytest.raises(FilesMissingError):
                commit(target, [replace(file, **change)], {("id", 0): ExportedUpTo(2)}, before={("id", 0): 1})

        assert (export.offset(), cells(kind, "n")) == (1, [(0,)])


def test_task_does_not_create_a_target_that_its_machine_lacks(tmp_path):
    layout = Delta(tmp_path / "unmounted").target().layout()

    with pytest.raises(FilesMissingError):
        write_files([], layout)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("is_widened", [False, True])
@pytest.mark.parametrize("kind", [TABLES[0], TABLES[2]], indirect=True)
def test_file_whose_path_spark_left_unescaped_is_replaced(kind, is_widened):
    def start(n):
        return Exporter(kind.target(upsert=True, partition_by=["shop"]), columns_of(n))

    start("long").commit(record(1, shop="Köln"), record(2, shop="Köln"))
    files, commit = kind.location.filesystem(), kind.location.child(f"_delta_log/{1:020d}.json")
    (old,) = kind.data_files()
    files.create_dir(old.replace("K_ln", "Köln").rpartition("/")[0])
    files.move(old, old.replace("K_ln", "Köln"))
    text = commit.read().replace(b"K_ln", "Köln".encode())
    with files.open_output_stream(commit.path) as stream:
        stream.write(text)

    export = start("double" if is_widened else "long")
    export.commit(Record(b"1", None))

    assert (cells(kind, "n", "shop"), start("double").offset()) == ([(2, "Köln")], 3)


@pytest.mark.peer
@pytest.mark.parametrize("is_upsert", [False, True])
@pytest.mark.parametrize("kind", [TABLES[0], TABLES[2]], indirect=True)
def test_polars_reads_a_delta_table_without_its_replaced_and_uncommitted_files(kind, is_upsert):
    with skip_without_peer():
        if find_spec("polars") is None:
            raise PeerMissingError("polars is missing; make test-full installs it")
    import polars as pl

    export = Exporter(kind.target(upsert=is_upsert, partition_by=["shop"]), columns_of())
    export.commit(*(record(n, shop=shop) for n, shop in enumerate(SHOPS)))
    export = Exporter(kind.target(upsert=is_upsert, partition_by=["shop"]), columns_of("double"))
    export.commit(record(0, shop="later"))
    export.write([record(99)])

    options = {name: text for name, text in (storage_options(kind.location) or {}).items() if name.startswith("AWS_")}
    table = pl.scan_delta(kind.location.url, storage_options=options or None).select("n", "shop")

    expected = [(0, "later"), *list(enumerate(SHOPS))[is_upsert:]]
    assert Counter(table.collect().rows()) == Counter(expected)
    assert table.filter(pl.col("n") == 2).collect().rows() == [(2, SHOPS[2])]


def test_text_partition_that_readers_take_for_a_number_is_reported_once(tmp_path, caplog):
    with closing(Parquet(tmp_path).target(partition_by=["n", "shop"])) as target:
        Exporter(target, columns_of()).commit(record(1, shop="x"), record(2, shop="01234"), record(3, shop="1234"))

    assert ["'01234' in column shop" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("name", ["a%20b", "C:\\lake"])
def test_delta_path_that_the_library_misreads_is_rejected(tmp_path, name):
    with pytest.raises(InvalidOptionError):
        Delta(tmp_path / name).target()


def test_duckdb_reads_the_partitioned_parquet_files(tmp_path):
    with closing(Parquet(tmp_path).target(partition_by=["shop"])) as target:
        Exporter(target, columns_of()).commit(*(record(n, shop=shop) for n, shop in enumerate(SHOPS)))

    with duckdb.connect() as database:
        found = database.execute("SELECT n, shop FROM read_parquet(?) ORDER BY n", [f"{tmp_path}/batch=*/*/*.parquet"])
        assert found.fetchall() == list(enumerate(SHOPS))


@pytest.mark.parametrize("is_upsert", [False, pytest.param(True, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", [TABLES[0], TABLES[2]], indirect=True)
def test_following_delta_export_compacts_and_vacuums_its_table(kind, is_upsert):
    export = Exporter(kind.target(upsert=is_upsert), columns_of())
    kind.table().alter.set_table_properties({"delta.deletedFileRetentionDuration": "interval 0 seconds"})
    for n in range(10):
        export.commit(record(n))
    (in_flight,) = export.write([record(10)])

    export.target.maintain()
    commit(export.target, [in_flight], {("id", 0): ExportedUpTo(11)}, before={("id", 0): 10})

    assert cells(kind, "n") == [(n,) for n in range(11)]
    assert len(kind.data_files()) == len(kind.table().file_uris()) == 2


@pytest.mark.parametrize("retention", [None, "30 days", "interval 1 week 1 day"])
def test_vacuum_keeps_old_files_that_a_recent_version_needs(tmp_path, retention):
    export = Exporter(Delta(tmp_path).target(upsert=True), columns_of())
    if retention is not None:
        DeltaTable(tmp_path).alter.set_table_properties({"delta.deletedFileRetentionDuration": retention})
    export.commit(record(0, shop="old"))
    version = export.target.version()
    export.commit(record(0, shop="new"))
    for path in tmp_path.rglob("*.parquet"):
        os.utime(path, (0, 0))

    export.target.maintain()

    assert DeltaTable(tmp_path, version=version).to_pyarrow_dataset().to_table()["shop"].to_pylist() == ["old"]


@pytest.mark.parametrize("kind", TABLES[2:], indirect=True)
def test_missing_bucket_is_reported_by_its_name(kind):
    with pytest.raises(ExactlogError, match="no-such-bucket") as raised:
        Exporter(type(kind)("s3://no-such-bucket/lake").target(), columns_of())
    assert "AWS_ENDPOINT_URL" in raised.value.hint


def test_vacuum_deletes_the_files_of_killed_runs_but_no_other_table(tmp_path):
    export = Exporter(Delta(tmp_path).target(), columns_of())
    export.commit(record(0))
    (left,) = export.write([record(1)])
    write_deltalake(tmp_path / "inner", Delta(tmp_path).rows())
    for path in tmp_path.rglob("*.parquet"):
        os.utime(path, (0, 0))

    export.target.maintain()

    assert not (tmp_path / left.path).exists()
    assert (
        DeltaTable(tmp_path / "inner").to_pyarrow_dataset().to_table().num_rows == Delta(tmp_path).rows().num_rows == 1
    )


@pytest.mark.parametrize("wider", ["long", "double"])
def test_delta_table_stays_readable_when_it_gains_a_local_timestamp(tmp_path, wider):
    kind = Delta(tmp_path / "target")
    for n, columns in enumerate([columns_of(), columns_of(wider, seen="timestamp_ntz")]):
        with closing(kind.target()) as target:
            Exporter(target, columns).commit(record(n, seen="2026-02-03T10:00:00"))

    assert [(n, seen and seen.isoformat()) for n, seen in cells(kind, "n", "seen")] == [
        (0, None),
        (1, "2026-02-03T10:00:00"),
    ]


@pytest.mark.parametrize("kind", TABLES[:2], indirect=True)
def test_later_run_without_partition_by_keeps_the_partitioning(kind, tmp_path):
    log = tmp_path / "data" / "topic=orders-part=0"
    for n, partition_by in enumerate([["month(day)"], []]):
        with open_partition(log) as table:
            table.append([record(n, day=f"31.01.202{n}").value])
        options = {"flatten": True, "date_format": "dd.MM.yyyy", "partition_by": partition_by}
        type(kind).run(SparkInProcess(), path=log, target=kind.address, **options)

    assert sorted(path.split("day_month=")[1][:7] for path in kind.data_files()) == ["2020-01", "2021-01"]


def test_short_retention_deletes_replaced_files_that_a_checkpoint_has_forgotten_after_a_day(tmp_path):
    kind = Delta(tmp_path)
    export = Exporter(kind.target(upsert=True), columns_of())
    settings = {"delta.deletedFileRetentionDuration": "interval 0 seconds", "delta.checkpointInterval": "1"}
    kind.table().alter.set_table_properties(settings)
    for shop in ("old", "new"):
        export.commit(record(0, shop=shop))
    yesterday = time.time() - 25 * 3600
    for path in kind.data_files():
        os.utime(path, (yesterday, yesterday))

    export.target.maintain()

    assert (len(kind.data_files()), cells(kind, "shop")) == (1, [("new",)])
