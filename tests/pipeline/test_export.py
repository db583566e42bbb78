"""Compares exports with a naive reader: each committed record appears once, despite failures and concurrent runs."""

import json
import threading

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient

from exactlog.core.model.errors import DamageError, DirectoryLockedError, NotFoundError, UnavailableError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline import export_parquet
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.parquet.target import ParquetTarget
from exactlog.pipeline.export.plan import LogReplacedError, RecordsLostError
from exactlog.pipeline.export.table.target import ExportConflictError, SchemaDiffersError
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.support.export_targets import TARGETS, Parquet, new_kind
from tests.support.generated_logs import write_log
from tests.support.naive_reader import NaiveTable, naive_rows
from tests.support.transactions import BrokerWriter

pytestmark = pytest.mark.peer

PLACES = (TopicPartition("orders", 0), TopicPartition("orders", 1))
LEFT_OUT = {"control", "row_seq"}


every_target = pytest.mark.parametrize("kind", TARGETS, indirect=True)


@pytest.fixture(params=["delta", "iceberg", "parquet"])
def kind(request, tmp_path, monkeypatch):
    """A local target. The tests marked `every_target` also run in a bucket."""
    return new_kind(request, tmp_path, monkeypatch)


@pytest.fixture
def target(kind):
    return kind.address


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    """Two partitions with every kind of record, including open transactions at the end."""
    root = tmp_path_factory.mktemp("log")
    write_log(root, seed=5, places=PLACES, removes=False)
    return root


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("orders", partitions=2)
        yield running


@pytest.fixture
def writers(broker):
    return [BrokerWriter(broker, "orders", partition=number) for number in (0, 1)]


def exported(kind):
    """Return the exported rows in the naive reader's format, sorted by topic, partition and offset."""
    found = kind.rows().to_pylist()
    for row in found:
        row.pop("date", None)
        row.pop("batch", None)
        row["timestamp"] = None if row["timestamp"] is None else round(row["timestamp"].timestamp() * 1_000)
        row["headers"] = [(header["name"], header["value"]) for header in row["headers"]]
    return sorted(found, key=lambda row: (row["topic"], row["partition"], row["offset"]))


def expected(rows):
    return [{name: value for name, value in row.items() if name not in LEFT_OUT} for row in rows]


def values(kind):
    """Return the exported values, sorted by partition and offset."""
    found = kind.rows().to_pylist()
    return [row["value"] for row in sorted(found, key=lambda row: (row["partition"], row["offset"]))]


# --- exported rows ----------------------------------------------------------------------------------------------------


@every_target
def test_exported_columns_match_the_naive_reader(spark, kind, log, target):
    report = kind.run(spark, target=target, path=log)

    assert exported(kind) == expected(naive_rows(log))
    assert report.rows == len(naive_rows(log)) == sum(part.rows for part in report.partitions)
    assert (report.offset_lag, report.is_stopped, report.batches) == (0, False, 1)
    assert {part.version for part in report.partitions} == {
        NaiveTable(log / f"topic=orders-part={number}").newest for number in (0, 1)
    }


def test_export_as_of_a_version_advances_to_that_version(spark, kind, log, target):
    """Records of an open transaction are exported by the first run whose version includes the commit."""
    table = NaiveTable(log / "topic=orders-part=0")
    steps = range(1, table.newest + 1, max(1, table.newest // 7))
    reached = 0
    for version in steps:
        report = kind.run(spark, target=target, path=table.directory, version_as_of=version)
        rows = table.rows(version=version)
        assert exported(kind) == expected(rows)
        assert report.rows == len(rows) - reached
        reached = len(rows)

    assert kind.run(spark, target=target, path=table.directory, version_as_of=1).rows == 0  # already exported
    kind.run(spark, target=target, path=table.directory)
    assert exported(kind) == expected(table.rows())


def test_export_as_of_a_time_has_the_records_of_that_time(spark, kind, log, target):
    table = NaiveTable(log / "topic=orders-part=1")  # partition 0 is older
    moment = table.time_of(table.newest // 2)

    kind.run(spark, target=target, path=log, timestamp_as_of=moment)

    tables = [NaiveTable(log / f"topic=orders-part={number}") for number in (0, 1)]
    rows = [row for each in tables for row in each.rows_at(moment, stops_at_open=True)]
    assert exported(kind) == expected(rows)


@every_target
def test_second_run_adds_no_rows_and_no_version(spark, kind, log, target):
    first = kind.run(spark, target=target, path=log)
    second = kind.run(spark, target=target, path=log)

    assert (second.rows, second.batches, second.files, second.partitions) == (0, 0, 0, ())
    assert second.target_version == first.target_version


@pytest.mark.parametrize(
    "kind", [*(pytest.param(name, marks=pytest.mark.quick) for name in ("delta", "parquet")), "iceberg"], indirect=True
)
def test_open_transaction_is_exported_after_it_commits(spark, kind, broker, writers, target):
    zero, one = writers
    zero.write(1, b"a")
    zero.plain(b"b")
    one.plain(b"c")
    kind.run(spark, target=target, path=broker.data_dir)
    assert values(kind) == [b"c"]

    zero.commit(1)
    zero.write(2, b"never")
    zero.abort(2)
    zero.plain(b"d")
    kind.run(spark, target=target, path=broker.data_dir)
    assert values(kind) == [b"a", b"b", b"d", b"c"]


def test_broker_export_equals_directory_export_except_for_versions(spark, kind, broker, writers, target):
    zero, one = writers
    zero.write(1, b"a")
    zero.commit(1)
    one.plain(b"b", b"c")
    one.write(2, b"open")

    kind.run(spark, target=target, bootstrap=broker.bootstrap_servers)
    rows = expected(naive_rows(broker.data_dir, ["orders"]))
    assert exported(kind) == [row | {"delta_version": None, "origin_id": None} for row in rows]

    one.commit(2)
    report = kind.run(spark, target=target, path=broker.data_dir)  # both sources report the same topic ids
    assert (report.rows, values(kind)) == (1, [b"a", b"b", b"c", b"open"])


def test_recreated_topic_is_exported_from_its_start_once_the_loss_is_accepted(spark, kind, broker, writers, target):
    writers[0].plain(b"old", b"older")
    kind.run(spark, target=target, path=broker.data_dir)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    admin.delete_topics(["orders"])["orders"].result(30)
    broker.create_topic("orders", partitions=1)
    BrokerWriter(broker, "orders").plain(b"new")

    with pytest.raises(LogReplacedError, match="recreated"):
        kind.run(spark, target=target, path=broker.data_dir)
    kind.run(spark, target=target, path=broker.data_dir, accept_loss=True)

    assert sorted(values(kind)) == [b"new", b"old", b"older"]


def test_only_requested_topics_are_exported(spark, kind, broker, writers, target):
    broker.create_topic("payments")
    writers[0].plain(b"a")
    BrokerWriter(broker, "payments").plain(b"b")

    kind.run(spark, target=target, path=broker.data_dir, topics=["payments"])
    assert values(kind) == [b"b"]
    kind.run(spark, target=target, path=broker.data_dir)
    assert sorted(values(kind)) == [b"a", b"b"]


def test_spark_reads_the_same_rows_from_the_files(spark, log, tmp_path):
    target = tmp_path / "exported"
    export_parquet(spark, target=target, path=log)

    found = spark.read.parquet(str(target))
    assert found.count() == len(naive_rows(log))
    assert dict(found.dtypes) | {"batch": "int", "date": "date", "timestamp": "timestamp"} == dict(found.dtypes)
    assert "control" not in found.columns


# --- JSON -------------------------------------------------------------------------------------------------------------


def test_json_values_are_parsed_and_corrupt_ones_are_kept(spark, kind, broker, writers, target):
    good = json.dumps({"id": 7, "name": "é", "tags": ["x"], "more": 1}).encode()
    odd = [b"not json", b"", b"\xff\xfe", b"[1]", b'{"id": "seven"}', b"null"]
    writers[0].plain(good, None, b"{}", *odd)

    kind.run(spark, target=target, path=broker.data_dir, schema="id BIGINT, name STRING NOT NULL, tags ARRAY<STRING>")

    found = sorted(kind.rows().to_pylist(), key=lambda row: row["offset"])
    nothing = {"id": None, "name": None, "tags": None}
    assert [row["value"] for row in found[:3]] == [{"id": 7, "name": "é", "tags": ["x"]}, None, nothing]
    assert [row["_corrupt_record"] for row in found] == [None, None, None, *odd]
    assert all(row["value"] in (None, nothing) for row in found[3:])
    with pytest.raises(SchemaDiffersError):
        kind.run(spark, target=target, path=broker.data_dir, schema="id STRING")


@pytest.mark.parametrize(
    ("schema", "told"),
    [
        ("id NOPE", "id NOPE"),
        ("", "no field"),
        ("_corrupt_record STRING", "_corrupt_record"),
        ("a STRUCT<b: ARRAY<VARCHAR(3)>>", r"varchar\(3\)"),
    ],
)
def test_invalid_value_schema_is_rejected(spark, kind, log, target, *, schema, told):
    with pytest.raises(ValueSchemaError, match=told):
        kind.run(spark, target=target, path=log, schema=schema)
    assert not target.exists()


# --- small commits, kills and concurrent runs -------------------------------------------------------------------------


@every_target
def test_small_commits_export_the_same_rows(spark, kind, log, target):
    told = []
    report = kind.run(
        spark, target=target, path=log, bytes_per_task=500, progress=told.append, **{kind.in_steps_of: 2_000}
    )

    assert exported(kind) == expected(naive_rows(log))
    assert report.batches > 2
    assert len(told) == report.batches + 1
    assert f"{report.rows} rows" in told[-1]


@every_target
def test_stopped_run_keeps_its_commits_and_the_next_resumes(spark, kind, log, target):
    steps = []

    def is_stopping():
        steps.append(1)
        return len(steps) > 2

    small = {kind.in_steps_of: 2_000, "bytes_per_task": 500}
    first = kind.run(spark, target=target, path=log, is_stopping=is_stopping, **small)
    found = exported(kind)
    assert first.is_stopped
    assert first.batches == 2
    assert first.offset_lag > 0
    assert 0 < len(found) == first.rows < len(naive_rows(log))

    second = kind.run(spark, target=target, path=log)
    assert first.rows + second.rows == len(naive_rows(log))
    assert exported(kind) == expected(naive_rows(log))


@every_target
def test_run_killed_before_its_commit_adds_no_duplicates(spark, kind, log, target, monkeypatch):
    class Died(BaseException):
        pass

    def die(*_, before):
        raise Died

    with monkeypatch.context() as patch:
        patch.setattr(type(kind.target()), "commit", die)
        patch.setattr(ParquetTarget, "close", lambda self: self._lock.release())  # A killed run leaves its files.
        with pytest.raises(Died):
            kind.run(spark, target=target, path=log)
    assert kind.data_files() != []

    kind.run(spark, target=target, path=log)
    assert exported(kind) == expected(naive_rows(log))


@every_target
def test_concurrent_exports_add_no_duplicates(spark, kind, log, target, *, monkeypatch):
    kind.run(spark, target=target, path=log, version_as_of=1)
    both_have_written = threading.Barrier(2, timeout=60)
    commit = type(kind.target()).commit
    outcomes = []

    def commit_together(self, files, reached, *, before):
        both_have_written.wait()
        commit(self, files, reached, before=before)

    def export():
        try:
            outcomes.append(kind.run(spark, target=target, path=log).rows)
        except (ExportConflictError, DirectoryLockedError) as error:
            outcomes.append(error)
            both_have_written.abort()
        except threading.BrokenBarrierError as error:
            outcomes.append(error)

    with monkeypatch.context() as patch:
        if not isinstance(kind, Parquet):  # a Parquet target is protected by a lock instead
            patch.setattr(type(kind.target()), "commit", commit_together)
        programs = [threading.Thread(target=export) for _ in range(2)]
        for each in programs:
            each.start()
        for each in programs:
            each.join()

    assert sum(isinstance(outcome, int) for outcome in outcomes) >= 1, outcomes
    if not isinstance(kind, Parquet):
        assert sorted(type(outcome).__name__ for outcome in outcomes) == ["ExportConflictError", "int"]
    assert exported(kind) == expected(naive_rows(log))


# --- bad input --------------------------------------------------------------------------------------------------------


def test_deleted_unexported_records_are_reported(spark, kind, broker, writers, target):
    writers[0].plain(b"a", b"b")
    kind.run(spark, target=target, path=broker.data_dir)
    writers[0].plain(b"c", b"d")
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    for future in admin.delete_records([confluent_kafka.TopicPartition("orders", 0, 3)]).values():
        future.result(30)

    with pytest.raises(RecordsLostError, match=r"topic orders, partition 0\b.* 2 to 2\b"):
        kind.run(spark, target=target, path=broker.data_dir)
    kind.run(spark, target=target, path=broker.data_dir, accept_loss=True)
    assert values(kind) == [b"a", b"b", b"d"]


def test_corrupt_segment_fails_the_run_and_names_the_offset(spark, kind, tmp_path, target):
    write_log(tmp_path / "log", seed=6, places=PLACES[:1], removes=False)
    table = NaiveTable(tmp_path / "log" / "topic=orders-part=0")
    kind.run(spark, target=target, path=tmp_path / "log", version_as_of=5)
    before = exported(kind)
    for segment in sorted(table.directory.glob("*.log"))[1:]:
        content = bytearray(segment.read_bytes())
        content[-20] ^= 1
        segment.write_bytes(content)

    with pytest.raises(DamageError, match=r"orders.*0.*offset.*version"):
        kind.run(spark, target=target, path=tmp_path / "log")
    assert exported(kind) == before


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({}, InvalidOptionError),
        ({"path": "/no/such/log"}, NotFoundError),
        ({"path": "/no/such/log", "bootstrap": "127.0.0.1:1"}, InvalidOptionError),
        ({"bootstrap": "127.0.0.1:1", "version_as_of": 3}, InvalidOptionError),
        ({"bootstrap": "127.0.0.1:1"}, UnavailableError),
    ],
)
def test_unreadable_source_creates_no_target(spark, kind, target, given, error):
    with pytest.raises(error):
        kind.run(spark, target=target, **given)
    assert not target.exists()
