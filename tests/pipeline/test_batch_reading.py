"""Compares `spark.read.format("exactlog")` in real Spark with a naive reader, on directories and on a broker."""

import re
from contextlib import contextmanager
from datetime import UTC, datetime

import confluent_kafka
import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812  as everybody calls it

from exactlog.core.codec.compression import Compression
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline import explain
from exactlog.pipeline.schema import COLUMN_NAMES
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.testing import Broker
from tests.support.generated_logs import CONFIG, PLACES, write_log
from tests.support.naive_reader import NaiveTable, naive_rows, whole_rows
from tests.support.partitions import DataDirectory, batch_of
from tests.support.transactions import BrokerWriter

pytestmark = pytest.mark.peer

ORDERS = TopicPartition("orders", 0)


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    """Three partitions with every kind of record, and nothing deleted."""
    root = tmp_path_factory.mktemp("log")
    write_log(root, seed=1, removes=False)
    return root


@pytest.fixture(scope="module")
def trimmed(tmp_path_factory):
    """A similar log whose oldest records and segments are deleted."""
    root = tmp_path_factory.mktemp("trimmed")
    write_log(root, seed=0, removes=True)
    return root


def read(spark, path, *, schema=None, **options):
    """Read up to the transactions that the generated logs leave open."""
    reader = spark.read.format("exactlog").options(path=str(path), waitForTransactions="false")
    for name, value in options.items():
        reader = reader.option(name, value)
    return (reader.schema(schema) if schema else reader).load()


def rows_of(frame):
    """Return the rows in the naive reader's format, sorted by topic, partition and offset."""
    if "timestamp" in frame.columns:
        frame = frame.withColumn("timestamp", F.unix_millis("timestamp"))
    rows = [row.asDict() for row in frame.collect()]
    for row in rows:
        for name in ("key", "value"):
            if row.get(name) is not None:
                row[name] = bytes(row[name])
        if "headers" in row:
            row["headers"] = [
                (header["name"], None if header["value"] is None else bytes(header["value"]))
                for header in row["headers"]
            ]
    return sorted(rows, key=lambda row: (row.get("topic", ""), row.get("partition", 0), row.get("offset", 0)))


def directory_of(root, place):
    return root / f"topic={place.topic}-part={place.partition}"


# --- every column, every version ------------------------------------------------------------------------------------


@pytest.mark.quick
def test_all_columns_match_the_naive_reader(spark, log, trimmed):
    for root in (log, trimmed):
        assert rows_of(read(spark, root)) == whole_rows(root)
        assert rows_of(read(spark, root, isolation="read_uncommitted", includeControl="true")) == naive_rows(
            root, committed=False, control=True
        )


def test_generated_log_covers_every_record_feature(log):
    tables = [NaiveTable(directory_of(log, place)) for place in PLACES]
    rows = naive_rows(log, committed=False, control=True)

    assert {batch["attributes"] & 7 for table in tables for batch in table.batches} == set(Compression)
    assert all(table.commits[table.newest]["last_stable_offset"] < table.batches[-1]["base_offset"] for table in tables)
    assert len(naive_rows(log)) < len(naive_rows(log, control=True)) < len(rows)
    assert {row["timestamp_type"] for row in rows} == {"CreateTime", "LogAppendTime"}
    assert {row["origin_id"] for row in rows} == {"1", "77"}
    for name in ("key", "value", "timestamp", "producer_id", "sequence"):
        assert None in {row[name] for row in rows}
    assert any(value is None for row in rows for _, value in row["headers"])


def test_every_version_matches_the_naive_reader(spark, log, trimmed):
    for root in (log, trimmed):
        table = NaiveTable(directory_of(root, ORDERS))
        oldest = table.commits[table.newest]["log_start_offset"]
        for version, commit in table.commits.items():
            if commit["log_start_offset"] >= oldest:
                assert rows_of(read(spark, table.directory, versionAsOf=version)) == table.rows(version=version)


def test_version_range_returns_the_rows_that_it_added(spark, log):
    table = NaiveTable(directory_of(log, ORDERS))

    for first, last in ((0, 9), (7, 7), (12, table.newest)):
        found = read(spark, table.directory, startingVersion=first, endingVersion=last, isolation="read_uncommitted")
        assert rows_of(found) == table.rows(version=last, starting=first, committed=False)
    assert rows_of(read(spark, log, topics="orders", startingVersion=20)) == naive_rows(log, ["orders"], starting=20)


def test_timestamp_selects_each_partitions_records(spark, log):
    tables = [NaiveTable(directory_of(log, place)) for place in PLACES]
    moment = tables[0].time_of(tables[0].newest - 5)
    text = datetime.fromtimestamp(moment / 1_000, UTC).isoformat(timespec="milliseconds")

    expected = [row for table in tables if table.time_of(0) <= moment for row in table.rows_at(moment)]

    assert rows_of(read(spark, log, timestampAsOf=text)) == expected
    assert rows_of(read(spark, log, timestampAsOf=moment)) == expected


# --- columns and predicates -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "schema",
    [
        "offset bigint",
        "value binary, offset bigint NOT NULL",
        "row_seq bigint, topic string, partition int",
        "headers array<struct<name: string, value: binary>>, offset bigint, topic string, partition int",
        "timestamp timestamp, timestamp_type string, sequence int, offset bigint",
        "delta_version bigint, origin_id string, control boolean, offset bigint",
    ],
)
def test_schema_selects_its_columns(spark, log, schema):
    frame = read(spark, log, schema=schema, includeControl="true")
    names = [part.split()[0] for part in schema.replace("<name: string, value: binary>", "").split(", ")]
    names = [name for name in names if name in COLUMN_NAMES]

    assert frame.columns == names
    expected = [{name: row[name] for name in names} for row in whole_rows(log, control=True)]
    assert sorted(map(repr, rows_of(frame))) == sorted(map(repr, expected))


@pytest.mark.quick
def test_filter_of_one_query_does_not_narrow_other_queries_of_the_frame(spark, log):
    frame = read(spark, log, schema="topic string, partition int, offset bigint")
    whole = whole_rows(log)
    orders, low = frame.where("topic = 'orders'"), frame.where("offset < 30")
    low.explain()

    assert orders.count() == sum(row["topic"] == "orders" for row in whole)
    assert frame.count() == len(whole)
    assert low.count() == sum(row["offset"] < 30 for row in whole)
    both = sum(row["topic"] == "orders" for row in whole) + sum(row["offset"] < 30 for row in whole)
    assert orders.union(low).count() == both


@pytest.mark.quick
def test_all_queries_of_a_frame_see_the_log_that_its_first_query_saw(spark):
    with Broker() as broker:
        broker.create_topic("orders")
        writer = BrokerWriter(broker, "orders")
        writer.plain(b"a", b"b")
        reader = spark.read.format("exactlog").option("bootstrap", broker.bootstrap_servers)
        frame = reader.load()
        assert frame.count() == 2
        writer.plain(b"c")

        assert (frame.where("offset >= 0").count(), frame.count(), reader.load().count()) == (2, 2, 3)


def test_source_works_as_a_sql_view(spark, log):
    options = f"path '{log}', topics 'orders', waitForTransactions 'false'"
    spark.sql(f"CREATE OR REPLACE TEMPORARY VIEW log_in_sql USING exactlog OPTIONS ({options})")
    rows = whole_rows(log, ["orders"])

    found = spark.sql(
        "SELECT partition, count(*) AS rows, max(row_seq) + 1 AS counted FROM log_in_sql GROUP BY partition ORDER BY 1"
    ).collect()

    counts = [sum(row["partition"] == partition for row in rows) for partition in (0, 1)]
    assert [tuple(row) for row in found] == [(0, counts[0], counts[0]), (1, counts[1], counts[1])]


# --- tasks ----------------------------------------------------------------------------------------------------------


def test_partition_with_many_segments_is_one_task(spark, log):
    assert len(list(directory_of(log, ORDERS).glob("*.log"))) > 5

    assert read(spark, directory_of(log, ORDERS)).rdd.getNumPartitions() == 1
    assert read(spark, log).rdd.getNumPartitions() == 3


def test_row_seq_continues_across_the_tasks_of_a_large_partition(spark, log):
    frame = read(spark, log, maxBytesPerPartition="2k", isolation="read_uncommitted")

    assert frame.rdd.getNumPartitions() > 12
    assert rows_of(frame) == naive_rows(log, committed=False)


def test_empty_partition_has_no_rows(spark, tmp_path):
    with DataDirectory(OsFilesystem(), root=str(tmp_path)) as disk:
        disk.make(ORDERS)

    assert read(spark, tmp_path).count() == 0


# --- running and stopped brokers --------------------------------------------------------------------------------------


@contextmanager
def producing(broker, **config):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 0} | config)
    yield producer
    producer.flush()


def test_directory_reads_the_same_with_a_running_killed_or_restarted_broker(spark, tmp_path):
    config = {"segment.bytes": 20_000}
    with Broker(data_dir=tmp_path, config={"num.partitions": 2}) as broker:
        broker.create_topic("orders", partitions=2, config=config)
        for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
            transactional_id = f"writer-{codec}"
            with producing(broker, **{"transactional.id": transactional_id, "compression.type": codec}) as producer:
                producer.init_transactions()
                for number in range(4):
                    producer.begin_transaction()
                    for index in range(20):
                        producer.produce("orders", b"%s %d" % (codec.encode(), index) * 9, partition=index % 2)
                    producer.flush()
                    producer.abort_transaction() if number % 2 else producer.commit_transaction()
        left_open = producing(broker, **{"transactional.id": "left-open"})
        with left_open as producer:
            producer.init_transactions()
            producer.begin_transaction()
            producer.produce("orders", b"never decided", partition=0)
            producer.flush()
            with producing(broker) as other:
                other.produce("orders", b"behind it", partition=0, headers=[("h", None)])

            beside = rows_of(read(spark, tmp_path))
            everything = rows_of(read(spark, tmp_path, isolation="read_uncommitted", includeControl="true"))
            assert beside == naive_rows(tmp_path)
            assert everything == naive_rows(tmp_path, committed=False, control=True)
            from_broker = spark.read.format("exactlog").load(
                bootstrap=broker.bootstrap_servers, waitForTransactions="false"
            )
            unversioned = {"delta_version": None, "origin_id": None}
            assert rows_of(from_broker) == [row | unversioned for row in beside]
            broker.kill()
            assert rows_of(read(spark, tmp_path)) == beside

            broker.restart()
            assert naive_rows(tmp_path) == rows_of(read(spark, tmp_path))
    assert len(beside) == 5 * 2 * 20
    assert naive_rows(tmp_path)[-1]["value"] is not None


def test_row_seq_from_a_broker_counts_filtered_rows_too(spark, tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders", partitions=2)
        for partition in (0, 1):
            writer = BrokerWriter(broker, "orders", partition=partition)
            for number in range(10):
                writer.write(1, b"%d" % number, b"more")
                writer.abort(1) if number == 3 else writer.commit(1)
        whole = naive_rows(tmp_path)
        unversioned = {"delta_version": None, "origin_id": None}
        reader = spark.read.format("exactlog").option("bootstrap", broker.bootstrap_servers)
        reader = reader.option("maxBytesPerPartition", "500")

        found = rows_of(reader.load().where("offset >= 9 AND offset < 22 AND partition = 1"))

        expected = [row | unversioned for row in whole if row["partition"] == 1 and 9 <= row["offset"] < 22]
        assert found == expected
        assert reader.load().rdd.getNumPartitions() > 2
        uncounted = reader.schema("value binary, offset bigint").load().where("offset >= 9")
        assert len(rows_of(uncounted)) == sum(row["offset"] >= 9 for row in whole)


def test_row_seq_skips_markers_and_aborted_records(spark, tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders")
        writer = BrokerWriter(broker, "orders")
        committed = 0
        for number in range(30):
            writer.write(number % 3 + 1, b"a", b"b")
            if number % 4:
                writer.commit(number % 3 + 1)
                committed += 2
            else:
                writer.abort(number % 3 + 1)
        frame = read(spark, tmp_path)

        ends = frame.agg(F.count("*"), F.max("row_seq"), F.max("offset")).first()

        assert tuple(ends)[:2] == (committed, committed - 1)
        assert ends[2] > committed + 30, "else no offset is left out"
        assert read(spark, tmp_path, includeControl="true").where("control").count() == 30


def test_deleted_records_are_absent_and_their_versions_fail(spark, tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders", config={"segment.bytes": 2_000})
        writer = BrokerWriter(broker, "orders")
        for number in range(40):
            writer.plain(b"%d" % number * 50)
        admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
        removed = admin.delete_records([confluent_kafka.TopicPartition("orders", 0, 25)])
        assert [future.result().low_watermark for future in removed.values()] == [25]

        assert [row["offset"] for row in rows_of(read(spark, tmp_path))] == list(range(25, 40))
        assert rows_of(read(spark, tmp_path)) == naive_rows(tmp_path)
        told = rejection(spark, tmp_path, versionAsOf=10)
        assert told.code == "offset-out-of-range"
        assert re.match(r"topic orders, partition 0, offset 0 .*version 10\b", str(told))
        directory = directory_of(tmp_path, ORDERS)
        kept = read(spark, directory, schema="offset bigint", startingVersion=26, endingVersion=30)
        assert [row["offset"] for row in rows_of(kept)] == list(range(25, 30))


# --- errors -----------------------------------------------------------------------------------------------------------


def rejection(spark, path, **options):
    """Run a read that must fail, and return its explained error. An invalid option already fails `load()`."""
    with pytest.raises(PySparkException) as caught:
        read(spark, path, **options).collect()
    return explain(caught.value)


@pytest.mark.parametrize(
    ("options", "code", "pattern"),
    [
        ({"versionAsOff": "1"}, "invalid-option", "versionasoff"),
        ({"bootstrap": "a:1"}, "invalid-option", "path.*bootstrap"),
        ({"versionAsOf": "x"}, "invalid-option", "versionAsOf.*'x'"),
        ({"isolation": "dirty"}, "invalid-option", "isolation.*'dirty'"),
        ({"startingVersion": "5", "endingVersion": "4"}, "invalid-option", "endingVersion 4.*startingVersion 5"),
        ({"versionAsOf": "7"}, "version-unknown", "topic orders, partition 0, version 7"),
        ({"timestampAsOf": "1970-01-02"}, "version-expired", "cannot read topic orders, partition 0 as of 1970-01-02T"),
        ({"topics": "oders"}, "not-found", "{root}.*topic oders"),
    ],
)
def test_invalid_read_fails_with_a_one_line_error(spark, tmp_path, options, code, pattern):
    make_log(tmp_path)

    told = rejection(spark, tmp_path, **options)

    assert told.code == code
    assert re.match(pattern.format(root=re.escape(str(tmp_path))), str(told))
    assert "\n" not in str(told)
    assert "Traceback" not in str(told)


def test_worker_error_keeps_its_hint(spark, tmp_path):
    make_log(tmp_path)

    assert "versionAsOf?" in rejection(spark, tmp_path, versionAsOff=1).hint


def test_path_without_a_log_is_rejected(spark, tmp_path):
    error = rejection(spark, tmp_path)

    assert error.code == "not-found"
    assert str(tmp_path) in str(error)


@pytest.mark.parametrize(
    ("schema", "pattern"),
    [
        ("ofset bigint", "ofset.*key, value, headers, topic, "),
        ("value string", "value .*binary.*string"),
        ("key binary NOT NULL", "key .*NOT NULL"),
    ],
)
def test_invalid_schema_is_rejected(spark, tmp_path, schema, pattern):
    make_log(tmp_path)

    told = rejection(spark, tmp_path, schema=schema)

    assert told.code == "invalid-schema"
    assert re.search(pattern, str(told))


@pytest.mark.parametrize("schema", [None, "offset bigint"])
def test_corruption_error_names_topic_partition_offset_and_version(spark, tmp_path, schema):
    make_log(tmp_path)
    (segment,) = directory_of(tmp_path, ORDERS).glob("*.log")
    content = bytearray(segment.read_bytes())
    content[-1] ^= 1
    segment.write_bytes(content)

    told = rejection(spark, tmp_path, schema=schema)

    assert told.code == "damage"
    assert re.match(r"topic orders, partition 0, offset 2 .*version 3\b", str(told))
    assert str(segment) in str(told)
    assert read(spark, tmp_path, schema="offset bigint", versionAsOf=2).count() == 2


def test_expired_version_is_rejected(spark, tmp_path):
    make_log(tmp_path, count=20)
    vacuum(OsFilesystem(), str(directory_of(tmp_path, ORDERS)), versions_keep=2)

    told = rejection(spark, tmp_path, versionAsOf=3)

    assert told.code == "version-expired"
    assert str(told).startswith("topic orders, partition 0, version 3:")
    assert read(spark, tmp_path).count() == 20


def make_log(root, *, count=3):
    with DataDirectory(OsFilesystem(), root=str(root), config=CONFIG, checkpoint_interval=3) as disk:
        partition = disk.make(ORDERS)
        disk.commit(partition, *(batch_of(b"%d" % number) for number in range(count)))
