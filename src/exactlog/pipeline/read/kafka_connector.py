"""Reads through Spark's own Kafka source. The rows are the same, with NULL in the columns that it does not provide.

It uses the Java client and needs its jars (`make spark-jars`, `session(jars=...)`). The requested ranges end at the
last stable offset, so it never waits for unreadable records (SPARK-24720).
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Final, Literal

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.schema import COLUMNS

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame, SparkSession
    from pyspark.sql.streaming.readwriter import DataStreamReader

Connector = Literal["exactlog", "kafka"]
"""Selects this package's source or Spark's Kafka source."""

KAFKA: Final = "kafka"
OFFSETS_PER_BATCH: Final = 1_000_000
"""The size of a micro-batch. Spark's Kafka source has no byte limit."""

_LOG_APPEND_TIME: Final = 1


def require_broker(options: ReadOptions, connector: Connector) -> None:
    """Raise `InvalidOptionError` for an unknown connector, or for the Kafka source with a path."""
    if connector not in {"exactlog", KAFKA}:
        raise InvalidOptionError(f"connector must be exactlog or kafka, not {connector!r}")
    if connector == KAFKA and options.bootstrap is None:
        raise InvalidOptionError(
            "Spark's source for Kafka reads from a broker, not from a path", hint="Name a broker with bootstrap."
        )


def rows_between(spark: "SparkSession", options: ReadOptions, slices: Iterable[Slice]) -> "DataFrame":
    """Read the committed records of the slices, with exactlog's columns."""
    starts: dict[str, dict[str, int]] = defaultdict(dict)
    ends: dict[str, dict[str, int]] = defaultdict(dict)
    for piece in slices:
        number = str(piece.partition)
        starts[piece.topic][number] = min(piece.start_offset, starts[piece.topic].get(number, piece.start_offset))
        ends[piece.topic][number] = max(piece.end_offset, ends[piece.topic].get(number, 0))
    assignment = {topic: [int(number) for number in numbers] for topic, numbers in starts.items()}
    ranges = {"assign": assignment, "startingOffsets": starts, "endingOffsets": ends}
    named = {name: json.dumps(value) for name, value in ranges.items()}
    return in_our_columns(spark.read.format(KAFKA).options(**_options(options), **named).load())


def stream_of(reader: "DataStreamReader", options: ReadOptions, topics: Iterable[str]) -> "DataFrame":
    """Stream the committed records of topics from the earliest offset, with exactlog's columns."""
    named = {
        "subscribe": ",".join(topics),
        "startingOffsets": "earliest",
        "maxOffsetsPerTrigger": str(OFFSETS_PER_BATCH),
    }
    return in_our_columns(reader.format(KAFKA).options(**_options(options), **named).load())


def in_our_columns(rows: "DataFrame") -> "DataFrame":
    """Convert rows of Spark's Kafka source to exactlog's columns."""
    from pyspark.sql import functions as f  # noqa: PLC0415  optional dependency

    pairs = f.transform("headers", lambda each: f.struct(each["key"].alias("name"), each["value"].alias("value")))
    provided: Mapping[str, Column] = {
        **{name: f.col(name) for name in ("key", "value", "topic", "partition", "offset", "timestamp")},
        "headers": f.coalesce(pairs, f.array()),
        "timestamp_type": f.when(f.col("timestampType") == _LOG_APPEND_TIME, "LogAppendTime").otherwise("CreateTime"),
        "control": f.lit(False),  # noqa: FBT003  a value of the column
    }
    return rows.select(
        *(provided.get(column.name, f.lit(None)).cast(column.spark_type).alias(column.name) for column in COLUMNS)
    )


def _options(options: ReadOptions) -> dict[str, str]:
    connection = options.connection
    assert connection is not None, "require_broker has passed"
    return {
        **connection.kafka_options(),
        "kafka.bootstrap.servers": connection.bootstrap,
        "kafka.isolation.level": options.isolation.name.lower(),
        "includeHeaders": "true",
        "failOnDataLoss": str(options.fail_on_data_loss),
    }
