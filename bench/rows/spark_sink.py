"""Writes and streams into topics, compared with Spark's Kafka connector."""

import statistics
import time
from functools import cache, partial
from typing import Final

from confluent_kafka import Producer
from pyspark.sql import DataFrame
from pyspark.sql.streaming.readwriter import DataStreamWriter

from bench.harness.loads import create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session
from bench.harness.systems import new_folder
from bench.rows.spark import TUNED_SINK, TUNED_SOURCE, shared_spark, spark_config
from bench.rows.spark_writes import broker_address, connector_options, new_topic, require_records, warmed_side
from exactlog import pipeline

_MICRO_BATCH_ROWS: Final = 100
_STREAM_ROWS: Final = 120
_STREAM_PARTITIONS: Final = 12
_TIMED_BATCHES: Final = 10
"""Only a stream's last micro-batches count, because the sink chooses its route after the first ten."""
_PRODUCER_BYTES_DEFAULT: Final = 32 << 20


def _records(numbers: DataFrame) -> DataFrame:
    return numbers.selectExpr("string(id) AS key", "repeat(md5(string(id)), 3) AS value")


def _written(
    session: Session, _seconds: float, *, is_ours: bool, is_plain: bool = False, partitions: int = 4
) -> Figures:
    count = session.records(1_000_000, quick=10_000)
    topic = create_topic(broker_address(session), partitions=partitions)
    rows = _records(shared_spark(session).range(count))
    began = time.perf_counter()
    if is_plain:
        rows.write.format("exactlog").mode("append").save(bootstrap=broker_address(session), topic=topic)
    elif is_ours:
        pipeline.write_exactly_once(
            rows, bootstrap=broker_address(session), topic=topic, txn_app_id=topic, txn_version=0
        )
    else:
        # The producer reserves a whole batch for each partition, and stalls if it lacks the memory for that.
        memory = {"kafka.buffer.memory": _PRODUCER_BYTES_DEFAULT + 2 * partitions * int(TUNED_SINK["kafka.batch.size"])}
        rows.write.format("kafka").options(**TUNED_SINK, **memory, **connector_options(session)).save(topic=topic)
    seconds = time.perf_counter() - began
    require_records(broker_address(session), topic, count)
    return {VALUE: count / seconds}


def _file_stream(session: Session) -> tuple[DataFrame, int]:
    """Return a stream of distinct records with one task in each micro-batch, and the number of its records."""
    count = session.size(20, quick=2) * _MICRO_BATCH_ROWS
    folder = new_folder()
    for start in range(0, count, _MICRO_BATCH_ROWS):
        (folder / f"{start}.csv").write_text("\n".join(map(str, range(start, start + _MICRO_BATCH_ROWS))))
    source = shared_spark(session).readStream.option("maxFilesPerTrigger", 1).csv(str(folder), "id INT")
    return _records(source), count


def _micro_batches(session: Session, _seconds: float, *, is_ours: bool) -> Figures:
    rows, count = _file_stream(session)
    return _streamed_to_topic(session, rows, new_topic(session), count, is_ours=is_ours)


def _micro_batches_of_many_tasks(session: Session, _seconds: float, *, is_ours: bool) -> Figures:
    """Both sides read with Spark's Kafka source, which has a task for each partition."""
    micro_batches = session.size(20, quick=2)
    source = shared_spark(session).readStream.format("kafka").options(**connector_options(session), **TUNED_SOURCE)
    topic = _stream_input(session, micro_batches)
    rows = source.load(subscribe=topic, startingOffsets="earliest", maxOffsetsPerTrigger=_STREAM_ROWS)
    count = micro_batches * _STREAM_ROWS
    return _streamed_to_topic(session, rows.select("key", "value"), new_topic(session), count, is_ours=is_ours)


def _streamed_to_topic(session: Session, rows: DataFrame, topic: str, count: int, *, is_ours: bool) -> Figures:
    writer = rows.writeStream
    if is_ours:
        writer.foreachBatch(
            pipeline.exactly_once_sink(bootstrap=broker_address(session), topic=topic, txn_app_id=topic)
        )
    else:
        writer.format("kafka").options(**TUNED_SINK, **connector_options(session), topic=topic)
    figures = _streamed(writer, count)
    require_records(broker_address(session), topic, count)
    return figures


def _streamed(writer: DataStreamWriter, count: int) -> Figures:
    """Run a stream of `count` rows to its end, and return the median time of its last micro-batches."""
    query = writer.trigger(availableNow=True).start(checkpointLocation=str(new_folder()))
    query.awaitTermination()
    if (found := sum(each.numInputRows for each in query.recentProgress)) != count:
        raise MeasurementError(f"the stream read {found:,} rows instead of {count:,}")
    timed = query.recentProgress[-_TIMED_BATCHES:]
    return {VALUE: statistics.median(each.durationMs["triggerExecution"] for each in timed)}


@cache
def _stream_input(session: Session, micro_batches: int) -> str:
    """Return a topic that has one record batch in each partition for each micro-batch, as live producers leave it."""
    topic = create_topic(broker_address(session), partitions=_STREAM_PARTITIONS)
    producer = Producer({"bootstrap.servers": broker_address(session), "linger.ms": 1_000})
    for _ in range(micro_batches):
        for number in range(_STREAM_ROWS):
            producer.produce(topic, b"x" * 96, b"%d" % number, partition=number % _STREAM_PARTITIONS)
        producer.flush()
    return topic


def _from_topic(session: Session, _seconds: float, *, is_ours: bool, is_written: bool) -> Figures:
    micro_batches = session.size(20, quick=2)
    options = (
        connector_options(session) | {"kafka.isolation.level": "read_committed"} | ({} if is_ours else TUNED_SOURCE)
    )
    source = shared_spark(session).readStream.format("exactlog" if is_ours else "kafka").options(**options)
    topic = _stream_input(session, micro_batches)
    rows = source.load(subscribe=topic, startingOffsets="earliest", maxOffsetsPerTrigger=_STREAM_ROWS)
    count = micro_batches * _STREAM_ROWS
    if not is_written:
        return _streamed(rows.writeStream.format("noop"), count)
    target = create_topic(broker_address(session), partitions=_STREAM_PARTITIONS)
    return _streamed_to_topic(session, rows.select("key", "value"), target, count, is_ours=is_ours)


def _over_tcp(session: Session, *, is_ours: bool) -> Run:
    spark_config(session)["spark.python.unix.domain.socket.enabled"] = "false"
    return warmed_side(_micro_batches_of_many_tasks, is_ours=is_ours)(session)


def _micro_batches_with_state(session: Session, _seconds: float, *, is_ours: bool) -> Figures:
    settings = shared_spark(session).conf
    usual = str(settings.get("spark.sql.shuffle.partitions"))
    settings.set("spark.sql.shuffle.partitions", _STREAM_PARTITIONS)
    try:
        rows, count = _file_stream(session)
        return _streamed_to_topic(session, rows.dropDuplicates(["key"]), new_topic(session), count, is_ours=is_ours)
    finally:
        settings.set("spark.sql.shuffle.partitions", usual)


_KAFKA_SINK: Final = "Tuned Kafka sink, at least once"
_KAFKA_WRITE: Final = warmed_side(_written, is_ours=False)

ROWS: Final = (
    Row(
        "spark-sink-rate",
        "Exactly-once batch write in Spark, `flush.mode=none`",
        "rows/s",
        warmed_side(_written, is_ours=True),
        _KAFKA_WRITE,
        _KAFKA_SINK,
    ),
    Row(
        "spark-sink-plain",
        "Atomic `df.write`, `flush.mode=none`",
        "rows/s",
        warmed_side(_written, is_ours=True, is_plain=True),
        _KAFKA_WRITE,
        _KAFKA_SINK,
    ),
    Row(
        "spark-sink-micro",
        "Exactly-once micro-batch of 100 rows, `flush.mode=none`",
        "ms",
        warmed_side(_micro_batches, is_ours=True),
        warmed_side(_micro_batches, is_ours=False),
        _KAFKA_SINK,
    ),
    Row(
        "spark-sink-tasks",
        "Exactly-once micro-batch of 120 rows in 12 tasks, `flush.mode=none`",
        "ms",
        warmed_side(_micro_batches_of_many_tasks, is_ours=True),
        warmed_side(_micro_batches_of_many_tasks, is_ours=False),
        _KAFKA_SINK,
    ),
    Row(
        "spark-stream-source",
        "Read of a micro-batch of 120 rows from 12 partitions",
        "ms",
        warmed_side(_from_topic, is_ours=True, is_written=False),
        warmed_side(_from_topic, is_ours=False, is_written=False),
        "Tuned Kafka source",
    ),
    Row(
        "spark-stream-topic",
        "Exactly-once micro-batch of 120 rows between topics of 12 partitions, `flush.mode=none`",
        "ms",
        warmed_side(_from_topic, is_ours=True, is_written=True),
        warmed_side(_from_topic, is_ours=False, is_written=True),
        "Tuned Kafka source and sink, at least once",
    ),
    Row(
        "spark-sink-state",
        "Exactly-once micro-batch of 100 rows, deduplicated in 12 tasks, `flush.mode=none`",
        "ms",
        warmed_side(_micro_batches_with_state, is_ours=True),
        warmed_side(_micro_batches_with_state, is_ours=False),
        _KAFKA_SINK,
    ),
    Row(
        "spark-sink-partitions",
        "Exactly-once batch write to 400 partitions, `flush.mode=none`",
        "rows/s",
        warmed_side(_written, is_ours=True, partitions=400),
        warmed_side(_written, is_ours=False, partitions=400),
        _KAFKA_SINK,
    ),
)
TCP_ROWS: Final = (
    Row(
        "spark-sink-tcp",
        "Exactly-once micro-batch of 120 rows in 12 tasks that reach Python over TCP, `flush.mode=none`",
        "ms",
        partial(_over_tcp, is_ours=True),
        partial(_over_tcp, is_ours=False),
        _KAFKA_SINK,
    ),
)
"""These need a section of their own, because Spark chooses its sockets when it starts."""
