"""The options of Spark's Kafka source and the treatment of lost records, without a JVM."""

import json
import shutil

import pytest
from confluent_kafka import Producer
from confluent_kafka import TopicPartition as KafkaPartition
from confluent_kafka.admin import AdminClient
from pyspark.sql.types import ArrayType, BinaryType, IntegerType, StringType, StructType

from exactlog.core.model.errors import ExactlogError, NotFoundError, OffsetOutOfRangeError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import default_schema
from exactlog.pipeline.read.stream_reader import UnlimitedStreamReader
from exactlog.testing import Broker
from tests.support.spark_schemas import schema_of
from tests.support.stream_queries import StreamQuery, through_json
from tests.unit.pipeline.read.test_stream_reader import Log

PLACE = schema_of("topic", "partition", "offset")
ALL_OF_A = [("a", partition, offset) for partition in (0, 1) for offset in range(4)]


@pytest.fixture(scope="module")
def broker():
    """Topics with four records in each partition, one second apart. `cut` has lost its first two."""
    with Broker(config={"in.memory": True}) as running:
        producer = Producer({"bootstrap.servers": running.bootstrap_servers})
        for topic, partitions in (("a", 2), ("ab", 1), ("cut", 1)):
            running.create_topic(topic, partitions=partitions, config={"retention.ms": "-1"})
            for partition in range(partitions):
                for number in range(4):
                    headers = {"h": b"1"} if number else None
                    producer.produce(topic, b"v", partition=partition, timestamp=1000 * (number + 1), headers=headers)
        assert producer.flush(30) == 0
        admin = AdminClient({"bootstrap.servers": running.bootstrap_servers})
        next(iter(admin.delete_records([KafkaPartition("cut", 0, 2)]).values())).result(30)
        yield running


@pytest.fixture
def log(tmp_path):
    log = Log(tmp_path)
    yield log
    log.close()


def reader_of(broker, options, schema=PLACE):
    texts = {name: value if isinstance(value, str) else json.dumps(value) for name, value in options.items()}
    return BatchReader(schema, {"kafka.bootstrap.servers": broker.bootstrap_servers, **texts})


def rows_of(reader, tasks=None):
    tasks = reader.partitions() if tasks is None else tasks
    return [tuple(row.values()) for task in tasks for batch in reader.read(task) for row in batch.to_pylist()]


def losses(capsys):
    return [line.partition("data loss: ")[2] for line in capsys.readouterr().err.splitlines() if "data loss" in line]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"subscribe": "a", "kafka.group.id": "g", "maxOffsetsPerTrigger": 1}, ALL_OF_A),
        ({"subscribePattern": "^a$"}, ALL_OF_A),
        ({"subscribePattern": "b"}, [("ab", 0, offset) for offset in range(4)]),
        ({"assign": {"a": [1]}}, ALL_OF_A[4:]),
        ({"subscribe": "a", "startingOffsets": {"a": {0: 3, 1: -2}}}, ALL_OF_A[3:]),
        ({"subscribe": "a", "endingOffsets": {"a": {0: -1, 1: 1}}}, ALL_OF_A[:5]),
        ({"assign": {"a": [0]}, "startingTimestamp": 1500, "endingTimestamp": 4000}, ALL_OF_A[1:3]),
        ({"subscribe": "a", "startingOffsetsByTimestamp": {"a": {0: 4000, 1: 0}}}, ALL_OF_A[3:]),
        ({"subscribe": "a", "endingOffsetsByTimestamp": {"a": {0: 9000, 1: 0}}}, ALL_OF_A[:4]),
        ({"subscribe": "a", "startingTimestamp": 9000, "startingOffsetsByTimestampStrategy": "latest"}, []),
        ({"subscribe": "a", "startingTimestamp": 0, "startingOffsets": {"a": {0: 3, 1: 3}}}, ALL_OF_A),
    ],
)
def test_options_select_the_range(broker, options, expected):
    assert rows_of(reader_of(broker, options)) == expected


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"subscribe": "a", "assign": {"a": [0]}}, "invalid-option"),
        ({"assign": {"a": [2]}}, NotFoundError.code),
        ({"assign": {"a": [True]}}, "invalid-option"),
        ({"subscribePattern": "("}, "invalid-option"),
        ({"subscribe": "a", "startingOffsets": "latest"}, "invalid-option"),
        ({"subscribe": "a", "endingOffsets": {"a": {0: -2, 1: 1}}}, "invalid-option"),
        ({"subscribe": "a", "startingOffsets": {"a": {0: 1}}}, "invalid-option"),
        ({"subscribe": "ab", "startingOffsets": {"ab": {0: 3}}, "endingOffsets": {"ab": {0: 1}}}, "invalid-option"),
        ({"subscribe": "a", "startingTimestamp": 9000}, "invalid-option"),
        ({"subscribe": "a", "kafka.auto.offset.reset": "earliest"}, "invalid-option"),
        ({"subscribe": "a", "isolation": "read_committed", "kafka.isolation.level": "x"}, "invalid-option"),
        ({"subscribe": "ab", "endingOffsets": {"ab": {0: 9}}}, "offset-out-of-range"),
        ({"subscribe": "cut", "startingOffsets": {"cut": {0: 1}}}, "offset-out-of-range"),
    ],
)
def test_impossible_options_are_rejected(broker, options, code):
    with pytest.raises(ExactlogError) as caught:
        reader_of(broker, options).partitions()
    assert caught.value.code == code


@pytest.mark.parametrize(("options", "count"), [({"minPartitions": 5}, 8), ({"maxRecordsPerPartition": 3}, 4)])
def test_task_options_split_partitions(broker, options, count):
    reader = reader_of(broker, {"subscribe": "a", **options})
    assert (len(reader.partitions()), rows_of(reader)) == (count, ALL_OF_A)


def test_subscribe_selects_the_columns_of_sparks_source(broker):
    options = {"bootstrap": "a:1", "subscribe": "ab"}
    assert default_schema(parse_read_options(options)).endswith("`timestamp` timestamp, `timestampType` int")
    headers = ArrayType(StructType().add("key", StringType()).add("value", BinaryType()))
    schema = StructType().add("timestampType", IntegerType()).add("headers", headers)

    rows = rows_of(reader_of(broker, {"subscribe": "ab"}, schema))

    assert rows[:2] == [(0, None), (0, [{"key": "h", "value": b"1"}])]


def test_stream_defaults_to_latest_only_with_sparks_selectors(broker):
    for selector, count in (("subscribe", 0), ("topics", 8)):
        query = StreamQuery(("offset",), bootstrap=broker.bootstrap_servers, **{selector: "a"})
        query.run_batch()
        assert len(query.rows) == count
        query.reader.stop()


def test_micro_batch_waits_for_min_offsets(log):
    place = log.add_partition(0)
    log.write(place, 1)
    query = StreamQuery(path=log.root, minOffsetsPerTrigger=3, maxOffsetsPerTrigger=4)
    query.run_batch()
    log.write(place, 2)
    assert not query.run_batch()
    log.write(place, 3)
    query.run_batch()
    assert [len(batch) for batch in query.batches] == [1, 4]


# --- lost records -----------------------------------------------------------------------------------------------------


def test_batch_read_reports_an_accepted_loss(broker, capsys):
    reader = reader_of(broker, {"subscribe": "cut", "startingOffsets": {"cut": {0: 1}}, "failOnDataLoss": "false"})

    assert rows_of(reader) == [("cut", 0, 2), ("cut", 0, 3)]
    (lost,) = losses(capsys)
    assert "topic cut, partition 0: offsets 1 to 1 " in lost


@pytest.mark.parametrize("options", [{}, {"versionAsOf": "6", "maxBytesPerPartition": "200"}])
def test_records_deleted_after_planning_fail_or_are_reported(log, capsys, options):
    place = log.add_partition(0)
    log.write_versions(place, 6)
    strict, tolerant = (
        BatchReader(PLACE, {"path": log.root, "failOnDataLoss": flag, **options}) for flag in ("true", "false")
    )
    tasks = strict.partitions()
    log.remove_before(place, 2)

    with pytest.raises(OffsetOutOfRangeError) as caught:
        rows_of(strict, tasks)
    assert "failOnDataLoss" in caught.value.hint
    assert [row[2] for row in rows_of(tolerant, None if options else tasks)] == [2, 3, 4, 5]
    assert losses(capsys) == ["topic orders, partition 0: offsets 0 to 1 were deleted before they were read"]


def test_starting_version_whose_records_were_deleted_is_a_loss(log, capsys):
    place = log.add_partition(0)
    log.write_versions(place, 4)
    log.remove_before(place, 3)
    options = {"path": log.root, "startingVersion": "2"}

    for read in (BatchReader(PLACE, options).partitions, StreamQuery(**options).run_batch):
        with pytest.raises(ExactlogError) as caught:
            read()
        assert caught.value.code == "offset-out-of-range"
    assert rows_of(BatchReader(PLACE, options | {"failOnDataLoss": "false"})) == [("orders", 0, 3)]
    assert "offsets 1 to 2 " in losses(capsys)[0]


@pytest.mark.parametrize(("oldest", "survivors"), [(6, [6, 7, 8]), (9, [])])
def test_stream_continues_after_an_accepted_loss(log, capsys, oldest, survivors):
    place = log.add_partition(0)
    log.write(place, 3)
    query = StreamQuery(path=log.root, failOnDataLoss="false", maxOffsetsPerTrigger=3)
    query.run_batch()
    log.write(place, 6)
    log.remove_before(place, oldest)

    assert query.run_available() == 1
    log.write(place, 1)
    query.restart(failOnDataLoss="true").run_batch()

    assert [(row[2], row[4]) for row in query.rows] == [(at, n) for n, at in enumerate([0, 1, 2, *survivors, 9])]
    (lost,) = losses(capsys)
    assert f"offsets 3 to {oldest - 1} " in lost


def test_stream_that_accepts_loss_reads_a_recreated_topic_from_its_start(log, capsys):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root, failOnDataLoss="false")
    query.run_batch()
    log.make_again(place)
    log.write(place, 5)

    assert query.run_available() == 1
    assert [row[2] for row in query.rows] == [*range(5), *range(5)]
    (lost,) = losses(capsys)
    assert "offset 5" in lost


def test_stream_that_accepts_loss_survives_a_deleted_topic(log, capsys):
    orders, payments = (log.add_partition(0, topic) for topic in ("orders", "payments"))
    log.write(orders, 2)
    query = StreamQuery(path=log.root, failOnDataLoss="false")
    query.run_batch()
    shutil.rmtree(log.directory(orders))
    log.write(payments, 1)

    assert query.run_available() == 1
    assert len(query.rows) == 3
    assert len(losses(capsys)) == 1


# --- Spark 4.0 and 4.1 ------------------------------------------------------------------------------------------------


def test_stream_without_admission_control_resumes_and_finds_new_partitions(log):
    def start():
        return UnlimitedStreamReader(schema_of("partition", "offset", "row_seq"), options)

    options = {"path": log.root, "startingVersion": "latest"}
    first = log.add_partition(0)
    log.write(first, 2)
    reader = start()
    zero = through_json(reader.latestOffset())
    log.write(first, 1)
    assert reader.partitions(through_json(reader.initialOffset()), zero) == []
    log.write(log.add_partition(1), 1)

    reader = start()
    one = through_json(reader.latestOffset())

    assert rows_of(reader, reader.partitions(zero, one)) == [(0, 2, None), (1, 0, None)]
    assert reader.latestOffset() == one
    with pytest.raises(InvalidOptionError, match="maxOffsetsPerTrigger"):
        UnlimitedStreamReader(PLACE, {"path": log.root, "maxOffsetsPerTrigger": "1"})
