"""Exactly-once writes from real Spark: `df.write`, `writeStream` and `foreachBatch`."""

import json
import os
import shutil
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from confluent_kafka import TIMESTAMP_NOT_AVAILABLE, Consumer
from confluent_kafka import TopicPartition as ConfluentPlace
from msgspec.structs import replace
from py4j.protocol import Py4JJavaError
from pyspark import SparkFiles, TaskContext, cloudpickle
from pyspark.sql import functions as F  # noqa: N812  as everybody calls it

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, NotFoundError, UnavailableError
from exactlog.pipeline import exactly_once, exactly_once_sink, explain, register, write_exactly_once
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.spark.memory import ARROW_BYTES
from exactlog.pipeline.typed.encode import UnencodableTypeError
from exactlog.pipeline.write import checkpoint_files
from exactlog.pipeline.write.batch_record import InputChangedError, TwoQueriesError
from exactlog.pipeline.write.encode import InvalidRowError
from exactlog.pipeline.write.private_names import if_available
from exactlog.pipeline.write.routing import Routing
from exactlog.pipeline.write.sink_transaction import (
    TakenOverError,
    TransactionTimedOutError,
    begin,
)
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import InvalidColumnsError, WriteOptions
from exactlog.testing import Broker
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_in, committed_values, is_ongoing, recorded_offsets

pytestmark = pytest.mark.peer

PARTITIONS = 4
PATIENCE_S = 60
SCHEMA = (
    "value binary, key binary, headers array<struct<name string, value binary>>, partition int, timestamp timestamp"
)


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"check_interval_ms": 100, "num.partitions": PARTITIONS}) as running:
        yield running


@pytest.fixture(scope="module")
def kafka():
    with skip_without_peer():
        kafka_jars()
    with ApacheKafka(properties={"num.partitions": str(PARTITIONS)}) as running:
        yield running


@pytest.fixture(params=["exactlog", "apache kafka"])
def bootstrap(request):
    return request.getfixturevalue("broker" if request.param == "exactlog" else "kafka").bootstrap_servers


@pytest.fixture
def name():
    """A unique name, used as the txnAppId and as an automatically created topic."""
    return f"sink-{uuid.uuid4().hex[:12]}"


def numbered(spark, count, *, start=0, tasks=2):
    """Return a DataFrame of consecutive numbers, spread over ten keys."""
    rows = spark.range(start, start + count, 1, tasks)
    return rows.select(F.col("id").cast("string").alias("value"), F.concat(F.lit("k"), F.col("id") % 10).alias("key"))


def numbers(count):
    return sorted(b"%d" % number for number in range(count))


def in_lines(path, spark):
    """Return a stream of lines with one file per micro-batch."""
    return spark.readStream.format("text").option("maxFilesPerTrigger", 1).load(str(path))


def write_files(path, count, *, lines=20, start=0):
    path.mkdir(exist_ok=True)
    for number in range(start, start + count):
        file = path / f"{number:05d}"
        file.write_text("".join(f"{number * lines + line}\n" for line in range(lines)))
        os.utime(file, (1_000 + number, 1_000 + number))  # Spark reads files by modification time


def run_available(query):
    """Run the query to its end, and raise the explained error if it fails."""
    try:
        running = query.trigger(availableNow=True).start()
        running.awaitTermination()
    except Exception as error:
        raise explain(error) from error


def consumed(bootstrap, topic):
    """Read committed records with librdkafka. Return (key, value, headers, timestamp) tuples by partition."""
    reader = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": topic,
            "isolation.level": "read_committed",
            "enable.auto.commit": False,
            "log_level": 0,
        }
    )
    found = {}
    try:
        for partition, expected in committed_in(bootstrap, topic).items():
            reader.assign([ConfluentPlace(topic, partition, 0)])
            found[partition] = []
            deadline = time.monotonic() + PATIENCE_S
            while len(found[partition]) < len(expected):
                assert time.monotonic() < deadline
                for message in reader.consume(1_000, timeout=0.2):
                    assert message.error() is None
                    kind, at_ms = message.timestamp()
                    assert kind != TIMESTAMP_NOT_AVAILABLE
                    found[partition].append((message.key(), message.value(), message.headers() or [], at_ms))
    finally:
        reader.close()
    return found


# --- written records --------------------------------------------------------------------------------------------------


def test_written_records_match_the_rows_and_use_kafkas_partitioning(spark, bootstrap, name):
    start = datetime(2026, 1, 2, 3, 4, 5, 678_000, tzinfo=UTC)
    rows = [
        (
            None if number % 11 == 0 else b"v%d" % number,
            None if number % 5 == 0 else b"key-%d" % (number % 37),
            None if number % 3 == 0 else [("h", b"%d" % number), ("h", None), ("é", b"")][: number % 4],
            number % PARTITIONS if number % 7 == 0 else None,
            None if number % 13 == 0 else start + timedelta(milliseconds=number),
        )
        for number in range(500)
    ]
    before_ms = time.time_ns() // 1_000_000
    df = spark.createDataFrame(rows, SCHEMA).repartition(3)
    for codec, version in (("none", 0), ("zstd", 1)):
        assert write_exactly_once(
            df, bootstrap=bootstrap, topic=name, txn_app_id=name, txn_version=version, compression=codec
        )
    found = consumed(bootstrap, name)
    after_ms = time.time_ns() // 1_000_000

    expected = Counter()
    for value, key, headers, partition, at in rows:
        place = partition
        if place is None and key is not None:
            place = partition_of_key(key, partition_count=PARTITIONS)
        at_ms = None if at is None else round(at.timestamp() * 1_000)
        expected[place, key, value, tuple(headers or ()), at_ms] += 2
    seen = Counter()
    for partition, records in found.items():
        for key, value, headers, at_ms in records:
            is_given = at_ms < before_ms or at_ms > after_ms
            seen[partition, key, value, tuple(headers), at_ms if is_given else None] += 1
    spread = {entry: count for entry, count in expected.items() if entry[0] is None}
    assert {entry: count for entry, count in seen.items() if entry in expected} == {
        entry: count for entry, count in expected.items() if entry[0] is not None
    }
    anywhere = Counter()
    for entry, count in seen.items():
        if entry not in expected:
            anywhere[(None, *entry[1:])] += count
    assert anywhere == spread
    assert {entry[0] for entry in seen if entry not in expected} == set(range(PARTITIONS))


def test_write_to_several_topics_is_atomic_and_creates_them(spark, bootstrap, name):
    df = numbered(spark, 100).withColumn("topic", F.concat(F.lit(f"{name}-"), F.col("value").cast("int") % 3))
    for _ in range(2):
        write_exactly_once(df, bootstrap=bootstrap, txn_app_id=name, txn_version=0)
    found = [committed_values(bootstrap, f"{name}-{number}") for number in range(3)]
    assert found == [sorted(b"%d" % value for value in range(number, 100, 3)) for number in range(3)]
    assert set(recorded_offsets(bootstrap, name)) == {(f"{name}-{number}", 0) for number in range(3)}
    keyed = {record.record.key: at for at, found in committed_in(bootstrap, f"{name}-0").items() for record in found}
    assert keyed == {key: partition_of_key(key, partition_count=PARTITIONS) for key in keyed}


def test_order_by_sorts_each_partition(spark, broker, name):
    df = numbered(spark, 5_000, tasks=5).withColumn("timestamp", F.timestamp_millis(F.col("value").cast("long")))
    write_exactly_once(
        df,
        bootstrap=broker.bootstrap_servers,
        topic=name,
        txn_app_id=name,
        txn_version=0,
        order_by=["timestamp"],
        tasks_max=3,
    )
    for found in committed_in(broker.bootstrap_servers, name).values():
        values = [int(each.record.value) for each in found]
        assert values == sorted(values)


# --- exactly once -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "bootstrap", [pytest.param("exactlog", marks=pytest.mark.quick), "apache kafka"], indirect=True
)
def test_only_a_version_that_wrote_rows_is_skipped(spark, bootstrap, name):
    write = {"bootstrap": bootstrap, "topic": name, "txn_app_id": name}
    assert write_exactly_once(numbered(spark, 50), **write, txn_version=3)
    assert not write_exactly_once(numbered(spark, 50), **write, txn_version=3)
    assert write_exactly_once(numbered(spark, 0), **write, txn_version=2)
    assert write_exactly_once(numbered(spark, 50, start=50), **write, txn_version=2)
    assert not write_exactly_once(numbered(spark, 50, start=50), **write, txn_version=2)
    assert committed_values(bootstrap, name) == numbers(100)
    record = '{"query":null,"v":6,"inputs":{"3":"#50","2":"#50"},"runs":[2,2]}'
    assert recorded_offsets(bootstrap, name) == {(name, 0): (4, record)}


@pytest.mark.parametrize("has_topic_column", [False, True])
def test_version_with_more_rows_is_rejected_but_a_retry_with_new_uuids_is_skipped(
    spark, broker, name, has_topic_column
):
    def write(count):
        rows = spark.range(count).selectExpr("uuid() AS value", *[f"'{name}' AS topic"] * has_topic_column)
        target = {"bootstrap": broker.bootstrap_servers, "topic": None if has_topic_column else name}
        return write_exactly_once(rows, **target, txn_app_id=name, txn_version=20260107)

    assert [write(5), write(5)] == [True, False]
    with pytest.raises(InputChangedError):
        write(6)
    assert len(committed_values(broker.bootstrap_servers, name)) == 5


def test_plain_format_skips_a_repeated_version(spark, bootstrap, name):
    one_task = numbered(spark, 50).coalesce(1)
    options = {"bootstrap": bootstrap, "topic": name, "txnAppId": name, "txnVersion": 0}
    for _ in range(2):
        one_task.write.format("exactlog").mode("append").options(**options).save()
    assert committed_values(bootstrap, name) == numbers(50)


def test_write_without_txn_app_id_is_not_deduplicated(spark, broker, name):
    for _ in range(2):
        numbered(spark, 3).coalesce(1).write.format("exactlog").mode("append").options(
            bootstrap=broker.bootstrap_servers, topic=name
        ).save()
    assert committed_values(broker.bootstrap_servers, name) == sorted(numbers(3) * 2)


def test_failed_task_aborts_the_batch_and_a_rerun_writes_it(spark, bootstrap, name, tmp_path):
    flag = tmp_path / "fails"
    flag.touch()

    @F.udf("string")
    def fails_late(value):
        if value == "39999" and flag.exists():
            raise ValueError("a row that cannot be read")
        return value

    df = numbered(spark, 40_000).withColumn("value", fails_late("value"))
    write = {"bootstrap": bootstrap, "topic": name, "txn_app_id": name, "txn_version": 0}
    with pytest.raises(Exception, match="a row that cannot be read"):
        write_exactly_once(df, **write)
    by_task = df.withColumn("partition", F.spark_partition_id())
    with pytest.raises(Exception, match="a row that cannot be read"):
        by_task.write.format("exactlog").mode("append").options(
            bootstrap=bootstrap, topic=name, txnAppId=name, txnVersion=0
        ).save()
    assert not is_ongoing(bootstrap, name)
    assert committed_values(bootstrap, name) == []
    assert recorded_offsets(bootstrap, name) == {}
    assert list(Path(SparkFiles.getRootDirectory()).rglob(".exactlog-rows-*")) == []
    flag.unlink()
    assert write_exactly_once(df, **write)
    assert committed_values(bootstrap, name) == numbers(40_000)


# --- streams --------------------------------------------------------------------------------------------------


def by_for_each_batch(stream, bootstrap, name, checkpoint):
    sink = exactly_once_sink(bootstrap=bootstrap, topic=name, txn_app_id=name)
    return stream.writeStream.foreachBatch(sink).option("checkpointLocation", str(checkpoint))


def by_format(stream, bootstrap, name, checkpoint):
    options = {"bootstrap": bootstrap, "topic": name, "txnAppId": name, "checkpointLocation": str(checkpoint)}
    return stream.writeStream.format("exactlog").options(**options)


both_ways = pytest.mark.parametrize("way", [by_for_each_batch, by_format])


def forget_last_commit(checkpoint):
    """Simulate a driver crash after the transaction committed but before Spark recorded the batch."""
    newest = max(
        (path for path in (checkpoint / "commits").iterdir() if path.name.isdigit()), key=lambda p: int(p.name)
    )
    newest.unlink()
    (checkpoint / "commits" / f".{newest.name}.crc").unlink(missing_ok=True)
    return int(newest.name)


@both_ways
def test_micro_batch_missing_from_the_checkpoint_is_not_written_twice(spark, bootstrap, name, tmp_path, way):
    checkpoint = tmp_path / "checkpoint"
    write_files(tmp_path / "in", 3)
    query = way(in_lines(tmp_path / "in", spark), bootstrap, name, checkpoint)
    run_available(query)
    assert committed_values(bootstrap, name) == numbers(60)
    assert forget_last_commit(checkpoint) == 2
    run_available(query)
    assert committed_values(bootstrap, name) == numbers(60)
    write_files(tmp_path / "in", 2, start=3)
    run_available(query)
    assert committed_values(bootstrap, name) == numbers(100)
    (offset, metadata) = recorded_offsets(bootstrap, name)[name, 0]
    assert offset == 5
    assert metadata.startswith('{"query":"')


@both_ways
def test_failed_micro_batch_is_aborted_and_a_restart_writes_it(spark, bootstrap, name, tmp_path, way):
    flag = tmp_path / "fails"

    @F.udf("string")
    def fails(value):
        if value == "70" and flag.exists():
            raise ValueError("a row that cannot be read")
        return value

    write_files(tmp_path / "in", 5)
    stream = in_lines(tmp_path / "in", spark).withColumn("value", fails("value"))
    query = way(stream, bootstrap, name, tmp_path / "checkpoint")
    flag.touch()
    with pytest.raises(Exception, match="a row that cannot be read"):
        run_available(query)
    assert not is_ongoing(bootstrap, name)
    assert committed_values(bootstrap, name) == numbers(60)
    flag.unlink()
    run_available(query)
    assert committed_values(bootstrap, name) == numbers(100)


@both_ways
def test_query_with_a_new_checkpoint_is_rejected(spark, broker, name, tmp_path, way):
    write_files(tmp_path / "in", 2)
    stream = in_lines(tmp_path / "in", spark)
    run_available(way(stream, broker.bootstrap_servers, name, tmp_path / "first"))
    with pytest.raises(TwoQueriesError, match=f"txnAppId {name}"):
        run_available(way(stream, broker.bootstrap_servers, name, tmp_path / "second"))
    assert committed_values(broker.bootstrap_servers, name) == numbers(40)


quick_for_each_batch = pytest.mark.parametrize(
    "way", [pytest.param(by_for_each_batch, marks=pytest.mark.quick), by_format]
)


@quick_for_each_batch
def test_older_checkpoint_fails_instead_of_dropping_new_input(spark, broker, name, tmp_path, way):
    checkpoint, backup = tmp_path / "checkpoint", tmp_path / "backup"
    write_files(tmp_path / "in", 1)
    query = way(spark.readStream.text(str(tmp_path / "in")).coalesce(1), broker.bootstrap_servers, name, checkpoint)
    run_available(query)
    shutil.copytree(checkpoint, backup)
    write_files(tmp_path / "in", 1, start=1)
    run_available(query)
    shutil.rmtree(checkpoint)
    backup.rename(checkpoint)
    write_files(tmp_path / "in", 1, start=2)

    with pytest.raises(InputChangedError) as caught:
        run_available(query)

    assert caught.value.hint
    assert committed_values(broker.bootstrap_servers, name) == numbers(40)


@quick_for_each_batch
def test_stateful_query_restarts_after_its_replayed_batch_is_skipped(spark, broker, name, tmp_path, way, *, caplog):
    write_files(tmp_path / "in", 1)
    distinct = in_lines(tmp_path / "in", spark).dropDuplicates().coalesce(1)
    query = way(distinct, broker.bootstrap_servers, name, tmp_path / "checkpoint")
    run_available(query)
    forget_last_commit(tmp_path / "checkpoint")
    (tmp_path / "in" / "more").write_text("19\n20\n")

    run_available(query)

    assert committed_values(broker.bootstrap_servers, name) == numbers(21)
    assert f"batch 0 of txnAppId {name}" in caplog.text


@pytest.mark.quick
def test_one_name_and_version_is_written_once_to_each_topic(spark, broker, name):
    write = {"bootstrap": broker.bootstrap_servers, "txn_app_id": name, "txn_version": 1}
    rows, rejects = numbered(spark, 5).drop("key"), f"{name}-rejects"

    assert write_exactly_once(rows, topic=name, **write)
    assert write_exactly_once(rows.withColumn("topic", F.lit(rejects)), **write)
    assert not write_exactly_once(rows.withColumn("topic", F.lit(name)), **write)
    assert not write_exactly_once(rows, topic=rejects, **write)

    assert [committed_values(broker.bootstrap_servers, topic) for topic in (name, rejects)] == [numbers(5)] * 2


@pytest.mark.quick
@pytest.mark.parametrize(
    "wrong", [{"order_by": "timestamp"}, {"tasks_max": -1}, {"txn_app_id": None}, {"topic": 7}, {"topic": "a b"}]
)
def test_sink_rejects_a_wrong_argument_before_it_connects(wrong):
    with pytest.raises(InvalidOptionError):
        exactly_once_sink(**{"bootstrap": "127.0.0.1:9092", "topic": "t", "txn_app_id": "a", **wrong})


@pytest.mark.quick
def test_second_frame_of_a_micro_batch_is_rejected_until_it_has_its_own_name(spark, broker, name, tmp_path):
    write_files(tmp_path / "in", 1)
    first, own = (
        exactly_once_sink(bootstrap=broker.bootstrap_servers, topic=name, txn_app_id=each)
        for each in (name, f"{name}-2")
    )

    def run(second):
        def publish(rows, number):
            first(rows.where("int(value) < 5"), number)
            first(rows.where("int(value) <= 4"), number)
            second(rows.where("int(value) >= 5"), number)

        writer = in_lines(tmp_path / "in", spark).writeStream.foreachBatch(publish)
        run_available(writer.option("checkpointLocation", str(tmp_path / "checkpoint")))

    for _ in range(2):
        with pytest.raises(InputChangedError):
            run(first)
    assert committed_values(broker.bootstrap_servers, name) == numbers(5)
    run(own)
    assert committed_values(broker.bootstrap_servers, name) == numbers(20)


@pytest.mark.parametrize(("first_version", "more"), [(1, {}), (0, {"txnTrustReplay": "true"})])
def test_second_plain_write_of_a_micro_batch_is_rejected(spark, broker, name, tmp_path, *, first_version, more):
    write_files(tmp_path / "in", 1)

    def run(second_name):
        def publish(rows, number):
            options = {"txnVersion": first_version + number, **more}
            save(rows.where("int(value) < 5"), broker.bootstrap_servers, name, options)
            save(rows.where("int(value) >= 5"), broker.bootstrap_servers, name, options | {"txnAppId": second_name})

        writer = in_lines(tmp_path / "in", spark).writeStream.foreachBatch(publish)
        run_available(writer.option("checkpointLocation", str(tmp_path / "checkpoint")))

    for _ in range(2):
        with pytest.raises(InputChangedError):
            run(name)
    assert committed_values(broker.bootstrap_servers, name) == numbers(5)
    run(f"{name}-2")
    assert committed_values(broker.bootstrap_servers, name) == numbers(20)


def test_sink_stays_exact_when_private_names_go_missing(spark, broker, name, tmp_path, *, monkeypatch, caplog):
    def restart(**more):
        sink = exactly_once_sink(bootstrap=bootstrap, topic=name, txn_app_id=name, **more)
        run_available(stream.writeStream.foreachBatch(sink).option("checkpointLocation", str(checkpoint)))

    bootstrap = broker.bootstrap_servers
    checkpoint = tmp_path / "checkpoint"
    write_files(tmp_path / "in", 1)
    stream = in_lines(tmp_path / "in", spark)
    run_available(by_for_each_batch(stream, bootstrap, name, checkpoint))
    monkeypatch.setattr(checkpoint_files, "_running_query", lambda session, _: session._jsparkSession.renamedMethod())
    monkeypatch.setattr("exactlog.pipeline.write.routing._is_one_task", lambda df: df._renamed_attribute)
    write_files(tmp_path / "in", 1, start=1)

    forget_last_commit(checkpoint)
    with pytest.raises(InputChangedError) as caught:
        restart()
    assert "trust_replay" in caught.value.hint
    restart(trust_replay=True)
    assert forget_last_commit(checkpoint) == 1
    restart()

    assert committed_values(bootstrap, name) == numbers(40)
    assert json.loads(recorded_offsets(bootstrap, name)[name, 0][1])["consecutive"]
    assert [caplog.text.count(each) for each in ("renamedMethod", "_renamed_attribute")] == [1, 1]


def test_missing_java_class_has_a_fallback_but_a_java_exception_is_raised(spark):
    assert if_available(lambda: getattr(spark._jvm, "org.example.Moved").create(), otherwise="continues") is None
    with pytest.raises(Py4JJavaError):
        if_available(lambda: spark._jvm.java.net.URI("it does not exist"), otherwise="continues")


def test_version_as_text_is_the_same_batch_as_its_number(spark, broker, name):
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name}

    assert write_exactly_once(numbered(spark, 3), **target, txn_version="20260105")
    assert not write_exactly_once(numbered(spark, 3), **target, txn_version=20260105)


def test_batch_is_repeated_after_a_worker_dies_with_its_rows_written(spark, broker, name, tmp_path, monkeypatch):
    def write_and_die_once(rows, **named):
        outcome = exactly_once._write_task(rows, **named)  # The worker's module is not patched.
        if not (tmp_path / "died").exists():
            (tmp_path / "died").touch()
            os._exit(1)
        return outcome

    monkeypatch.setattr(exactly_once, "_write_task", write_and_die_once)
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name}

    assert write_exactly_once(numbered(spark, 100), **target, txn_version=0)

    assert (tmp_path / "died").exists()
    assert committed_values(broker.bootstrap_servers, name) == numbers(100)


def test_plain_format_accepts_a_repartitioned_frame_and_stream(spark, broker, name, tmp_path):
    address = broker.bootstrap_servers
    named = numbered(spark, 40, start=80).withColumn("partition", F.col("value").cast("int") % PARTITIONS)
    write_files(tmp_path / "in", 2)

    stream = spark.readStream.text(str(tmp_path / "in")).withColumn("key", F.col("value")).repartition(1)
    run_available(by_format(stream, address, name, tmp_path / "checkpoint"))
    save(numbered(spark, 40, start=40).repartition(1), address, name, {"txnAppId": f"{name}-one"})
    save(named.repartition("partition"), address, name, {"txnAppId": f"{name}-named"})

    assert committed_values(address, name) == numbers(120)


def test_variant_is_written_as_its_json(spark, broker, name):
    rows = spark.sql("""SELECT v, array(v, NULL) AS vs FROM (SELECT parse_json('{"a": [1.5, "é"]}') AS v)""")
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name}

    write_exactly_once(rows, **target, txn_version=0, value_format="json")
    save(rows, broker.bootstrap_servers, name, {"txnVersion": 1, "valueFormat": "json"})

    found = [each.record for some in committed_in(broker.bootstrap_servers, name).values() for each in some]
    value = {"a": [1.5, "é"]}
    assert [(json.loads(each.value), list(each.headers)) for each in found] == [
        ({"v": value, "vs": [value, None]}, [])
    ] * 2


@pytest.mark.parametrize(
    "value",
    ["INTERVAL 1 DAY", "array(INTERVAL 1 YEAR)", "make_interval(1)", "named_struct('a', 1, 'a', 2)", "map(X'ff', 1)"],
)
def test_type_without_a_json_value_is_rejected_by_name(spark, broker, name, value):
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name, "txn_version": 0}
    with pytest.raises(UnencodableTypeError, match="column odd "):
        write_exactly_once(spark.sql(f"SELECT {value} AS odd"), **target, value_format="json")


@pytest.mark.quick
def test_rows_that_are_equal_in_order_by_keep_their_order(spark, broker, name):
    broker.create_topic(name, 1)
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name, "txn_version": 0}

    write_exactly_once(spark.range(30).selectExpr("id", "id % 3 AS day"), **target, key_column="day", order_by=["day"])

    assert [json.loads(each.value)["id"] for each in broker.records(name, 30)] == sorted(range(30), key=lambda n: n % 3)


@pytest.mark.parametrize("own", [None, "32m"])
def test_write_limits_arrow_batches_only_while_it_runs_and_only_by_default(spark, broker, name, own):
    plain = spark.newSession()
    if own is not None:
        plain.conf.set(ARROW_BYTES, own)
    in_task = F.udf(lambda: TaskContext.get().getLocalProperty(ARROW_BYTES), "string", useArrow=False)

    rows = plain.range(1).select(in_task().alias("value"))
    write_exactly_once(rows, bootstrap=broker.bootstrap_servers, topic=name, txn_app_id=name, txn_version=0)

    assert committed_values(broker.bootstrap_servers, name) == [(own or "4m").encode()]
    assert plain.conf.get(ARROW_BYTES, None) == own


def test_stream_with_a_topic_column_lists_all_topics_only_in_its_first_batch(spark, broker, name, tmp_path):
    write_files(tmp_path / "in", 3)
    rows = in_lines(tmp_path / "in", spark).selectExpr("value", f"concat('{name}-', int(value) div 30) AS topic")
    sink = exactly_once_sink(bootstrap=broker.bootstrap_servers, txn_app_id=name)
    requests = []

    with broker.faults.delay("Metadata", 1, when=requests.append):
        run_available(rows.writeStream.foreachBatch(sink).option("checkpointLocation", str(tmp_path / "checkpoint")))

    assert [request.topics for request in requests].count(None) == 1
    assert [len(committed_values(broker.bootstrap_servers, f"{name}-{number}")) for number in (0, 1)] == [30, 30]


def test_sink_can_be_pickled():
    sink = exactly_once_sink(bootstrap="127.0.0.1:9092", topic="t", txn_app_id="a", order_by=["timestamp"])
    assert cloudpickle.loads(cloudpickle.dumps(sink)).keywords == sink.keywords


# --- partition ownership and fencing ----------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "bootstrap", [pytest.param("exactlog", marks=pytest.mark.quick), "apache kafka"], indirect=True
)
def test_plain_write_accepts_tasks_that_share_partitions(spark, bootstrap, name):
    at = datetime.now(UTC).replace(microsecond=0)
    save(numbered(spark, 1_000, tasks=4).withColumn("timestamp", F.lit(at)), bootstrap, name)

    found = sorted(record[1:] for records in consumed(bootstrap, name).values() for record in records)
    assert found == [(value, [], at.timestamp() * 1_000) for value in numbers(1_000)]


@pytest.mark.parametrize("is_stream", [False, True])
def test_plain_write_keeps_the_order_although_its_first_task_finishes_last(spark, broker, name, tmp_path, is_stream):
    done = tmp_path / "second task"

    def first_task_waits(batches):
        deadline = time.monotonic() + PATIENCE_S
        while TaskContext.get().partitionId() == 0 and not done.exists() and time.monotonic() < deadline:
            time.sleep(0.01)
        yield from batches
        if TaskContext.get().partitionId() == 2:  # It has started only after the second one has ended.
            done.touch()

    broker.create_topic(name, 1)
    broker.create_topic(f"{name}-in", 3)
    for number in range(9):
        broker.produce(f"{name}-in", str(number), partition=number // 3)
    source = {"bootstrap": broker.bootstrap_servers, "topics": f"{name}-in", "minPartitions": 3}
    rows = (spark.readStream if is_stream else spark.read).format("exactlog").load(**source).select("value")
    rows = rows.mapInArrow(first_task_waits, rows.schema)

    if is_stream:
        run_available(by_format(rows, broker.bootstrap_servers, name, tmp_path / "checkpoint"))
    else:
        save(rows, broker.bootstrap_servers, name)

    assert [int(each.record.value) for each in committed_in(broker.bootstrap_servers, name)[0]] == list(range(9))
    assert list(Path(SparkFiles.getRootDirectory()).rglob(".exactlog-rows-*")) == []


def test_plain_stream_accepts_tasks_that_share_partitions(spark, broker, name, tmp_path):
    write_files(tmp_path / "in", 2)
    stream = in_lines(tmp_path / "in", spark).withColumn("key", F.lit("k")).repartition(4)

    run_available(by_format(stream, broker.bootstrap_servers, name, tmp_path / "checkpoint"))

    assert committed_values(broker.bootstrap_servers, name) == numbers(40)


def test_plain_write_works_in_a_thread_that_has_registered_the_format(spark, broker, name):
    with ThreadPoolExecutor(1, initializer=register, initargs=[spark]) as pool:
        pool.submit(save, numbered(spark, 5, tasks=1), broker.bootstrap_servers, name).result()

    assert committed_values(broker.bootstrap_servers, name) == numbers(5)


def test_only_one_unsorted_task_skips_the_shuffle(spark):
    def needs_shuffle(df, *order_by):
        routing = Routing(WriteOptions(bootstrap="", topic="t"), {"t": 2}, tasks_max=2, order_by=order_by)
        return routing.needs_shuffle(df)

    one_task = numbered(spark, 5, tasks=1)
    assert not needs_shuffle(one_task)
    assert needs_shuffle(one_task, "value")
    assert needs_shuffle(numbered(spark, 5))
    assert needs_shuffle(numbered(spark, 5).repartition(1))


def test_overlapping_runs_of_a_job_write_each_version_once(spark, bootstrap, name):
    def run(day):
        rows = numbered(spark, 10, start=10 * day)
        return write_exactly_once(rows, bootstrap=bootstrap, topic=name, txn_app_id=name, txn_version=day)

    with ThreadPoolExecutor(4) as pool:
        results = list(pool.map(run, [0, 1, 2, 2]))

    assert sorted(results) == [False, True, True, True]
    assert committed_values(bootstrap, name) == numbers(30)


def test_fenced_batch_run_is_repeated_but_a_micro_batch_is_not(spark, broker, name, tmp_path, monkeypatch):
    def begin_and_lose(options, *arguments):
        monkeypatch.setattr(exactly_once, "begin", begin)
        own = begin(options, *arguments)
        write_alone(replace(options, txn_version=9), begin(options, *arguments), [])
        return own

    address = broker.bootstrap_servers
    monkeypatch.setattr(exactly_once, "begin", begin_and_lose)
    assert write_exactly_once(numbered(spark, 5), bootstrap=address, topic=name, txn_app_id=name, txn_version=0)
    assert committed_values(address, name) == numbers(5)

    write_files(tmp_path / "in", 1)
    monkeypatch.setattr(exactly_once, "begin", begin_and_lose)
    with pytest.raises(TakenOverError):
        run_available(by_for_each_batch(in_lines(tmp_path / "in", spark), address, f"{name}-2", tmp_path / "state"))


def save(df, bootstrap, name, options=()):
    """Write with the usual options, overridden by `options`. A value of None omits an option."""
    usual = {"bootstrap": bootstrap, "topic": name, "txnAppId": name, "txnVersion": 0} | dict(options)
    given = {key: value for key, value in usual.items() if value is not None}
    try:
        df.write.format("exactlog").mode("append").options(**given).save()
    except Exception as error:
        raise explain(error) from error


def test_stalled_plain_write_is_skipped_after_a_second_run_has_written_its_version(spark, bootstrap, name, tmp_path):
    started, may_go_on = tmp_path / "started", tmp_path / "go"

    @F.udf("string")
    def waits(value):
        if value == "1":
            started.touch()
            deadline = time.monotonic() + PATIENCE_S
            while not may_go_on.exists() and time.monotonic() < deadline:
                time.sleep(0.01)
        return value

    def second():
        try:
            wait_until(started.exists)
            write_exactly_once(numbered(spark, 5), bootstrap=bootstrap, topic=name, txn_app_id=name, txn_version=0)
        finally:
            may_go_on.touch()

    thread = threading.Thread(target=second)
    thread.start()
    try:
        save(numbered(spark, 5, tasks=1).withColumn("value", waits("value")), bootstrap, name)
    finally:
        started.touch()
        thread.join()
    assert committed_values(bootstrap, name) == numbers(5)


def test_slow_batch_reports_the_transaction_timeout(spark, broker, name):
    rows = spark.range(0, 8, 1, 1).selectExpr("repeat('x', 400000) AS value", "0 AS partition")

    with broker.faults.delay("Produce", 1_000), pytest.raises(TransactionTimedOutError, match=r"Ms \(1000\)"):
        save(rows, broker.bootstrap_servers, name, {"transactionTimeoutMs": 1_000})

    assert committed_values(broker.bootstrap_servers, name) == []


def test_speculation_is_rejected_only_where_tasks_send_rows(spark, broker, name):
    target = {"bootstrap": broker.bootstrap_servers, "topic": name, "txn_app_id": name, "txn_version": 0}
    spark.sparkContext.setLocalProperty("spark.speculation", "true")
    try:
        with pytest.raises(ConfigError, match=r"spark\.speculation"):
            write_exactly_once(numbered(spark, 5), **target)
        save(numbered(spark, 5), broker.bootstrap_servers, name, {"txnAppId": None, "txnVersion": None})
    finally:
        spark.sparkContext.setLocalProperty("spark.speculation", None)
    assert committed_values(broker.bootstrap_servers, name) == numbers(5)


# --- bad input --------------------------------------------------------------------------------------------------------


WRONG_OPTIONS = {
    "bootstrap.*missing": ({"bootstrap": None}, InvalidOptionError),
    "txnAppId.*txnVersion": ({"txnVersion": None}, InvalidOptionError),
    "txnappid2": ({"txnappid2": "x"}, InvalidOptionError),
    "compression.*none, gzip": ({"compression": "brotli"}, InvalidOptionError),
    "no target topic": ({"topic": None}, InvalidColumnsError),
    "transactionTimeoutMs 900001": (
        {"transactionTimeoutMs": 900_001},
        ConfigError,
    ),
}
WRONG_ROWS = {
    "no column value": (lambda df: df.drop("value"), InvalidColumnsError),
    "value.*binary or string.* int": (
        lambda df: df.withColumn("value", F.lit(1)),
        InvalidColumnsError,
    ),
    "column price": (lambda df: df.withColumn("price", F.lit(1)), InvalidColumnsError),
    "partition 99": (lambda df: df.withColumn("partition", F.lit(99)), InvalidRowError),
    "timestamp 1000 ms .*1970": (
        lambda df: df.withColumn("timestamp", F.timestamp_seconds(F.lit(-1))),
        InvalidRowError,
    ),
}


@pytest.mark.parametrize("pattern", WRONG_OPTIONS)
def test_invalid_option_is_rejected(spark, broker, name, pattern):
    options, kind = WRONG_OPTIONS[pattern]
    with pytest.raises(kind, match=pattern) as caught:
        save(numbered(spark, 5).coalesce(1), broker.bootstrap_servers, name, options)
    assert caught.value.hint or "compression" in options  # that message lists the valid values itself


@pytest.mark.parametrize("pattern", WRONG_ROWS)
def test_invalid_rows_are_rejected_and_nothing_is_written(spark, broker, name, pattern):
    change, kind = WRONG_ROWS[pattern]
    with pytest.raises(kind, match=pattern) as caught:
        save(change(numbered(spark, 5).coalesce(1)), broker.bootstrap_servers, name)
    assert caught.value.hint
    assert committed_values(broker.bootstrap_servers, name) == []


def test_overwrite_mode_is_rejected(spark, broker, name, tmp_path):
    with pytest.raises(InvalidOptionError, match="overwritten"):
        overwrite(numbered(spark, 5), broker.bootstrap_servers, name)
    write_files(tmp_path / "in", 1)
    counted = in_lines(tmp_path / "in", spark).groupBy("value").count().select("value")
    query = by_format(counted, broker.bootstrap_servers, name, tmp_path / "checkpoint").outputMode("complete")
    with pytest.raises(InvalidOptionError, match="overwritten"):
        run_available(query)


def overwrite(df, bootstrap, name):
    try:
        df.write.format("exactlog").mode("overwrite").options(bootstrap=bootstrap, topic=name).save()
    except Exception as error:
        raise explain(error) from error


def test_stream_without_txn_app_id_is_rejected(spark, broker, name, tmp_path):
    write_files(tmp_path / "in", 1)
    query = in_lines(tmp_path / "in", spark).writeStream.format("exactlog")
    with pytest.raises(InvalidOptionError, match="txnAppId"):
        run_available(
            query.options(
                bootstrap=broker.bootstrap_servers, topic=name, checkpointLocation=str(tmp_path / "checkpoint")
            )
        )


def test_missing_topic_is_named(spark, name):
    with Broker(config={"auto.create.topics.enable": False}) as strict:
        with pytest.raises(NotFoundError, match=f"topic {name}") as caught:
            save(numbered(spark, 5).coalesce(1), strict.bootstrap_servers, name)
        assert "exactlog topic create" in caught.value.hint
        with pytest.raises(NotFoundError, match=f"topic {name}"):
            write_exactly_once(
                numbered(spark, 5), bootstrap=strict.bootstrap_servers, topic=name, txn_app_id=name, txn_version=0
            )


def test_unreachable_broker_is_named(spark, name, monkeypatch):
    monkeypatch.setattr(exactly_once, "CONTACT_SETTINGS", ClientSettings(deadline_ms=300))
    with pytest.raises(UnavailableError, match=r"127\.0\.0\.1:1: "):
        write_exactly_once(numbered(spark, 5), bootstrap="127.0.0.1:1", topic=name, txn_app_id=name, txn_version=0)


def test_broker_error_keeps_its_code(spark, broker, name):
    with pytest.raises(ConfigError) as caught:
        write_exactly_once(
            numbered(spark, 5),
            bootstrap=broker.bootstrap_servers,
            topic=name,
            txn_app_id=name,
            txn_version=0,
            transaction_timeout_ms=900_001,
        )
    assert caught.value.kafka_error in {ErrorCode.INVALID_TRANSACTION_TIMEOUT, None}
