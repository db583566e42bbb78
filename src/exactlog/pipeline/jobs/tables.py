"""Exposes a log to Spark SQL: a temporary view for each topic, and a profile of each partition."""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.errors import explain
from exactlog.pipeline.jobs.partition_profile import COUNTS, COUNTS_DDL, CountedSlice, count_slices
from exactlog.pipeline.read.read_options import ReadOptions, options_of_log, parse_read_options
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.read.source_factory import open_source

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

_UNSUPPORTED: Final = re.compile(r"[^A-Za-z0-9_]")
_EXTENTS_DDL: Final = (
    "topic string, partition int, version bigint, log_start_offset bigint, last_stable_offset bigint, "
    "end_offset bigint, bytes bigint"
)


def register_tables(
    spark: "SparkSession",
    *,
    path: str | Path | None = None,
    bootstrap: str | Connection | None = None,
    topics: Sequence[str] = (),
    prefix: str = "",
    options: Mapping[str, str] | None = None,
) -> dict[str, str]:
    """Register a temporary view for each topic, and return the view names by topic.

    A view shows the records that were readable when it was registered, so that queries agree with each other. Register
    it again to see newer records.

    A view has the topic's name, with `_` for each character other than a letter, a digit or `_` (`order.events` becomes
    `order_events`). A name that would start with a digit gets the prefix `t_`. If names collide, ignoring case, the
    later topics in name order get `_2`, `_3` and so on.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        path: the data directory or partition directory to read. Give this or `bootstrap`.
        bootstrap: the `host:port` of a Kafka-compatible broker to read.
        topics: the topics to register. The default is all except internal topics.
        prefix: a prefix for every view name.
        options: more read options, such as `{"timestampAsOf": "2026-11-27T10:00:00Z"}`.

    Raises:
        InvalidOptionError: the arguments are invalid.
        ExactlogError: the log cannot be read.
    """
    given = _options(path, bootstrap, topics, options)
    with closing(open_source(parse_read_options(given))) as source:
        extents = source.extents()
    names = view_names({topic_partition.topic for topic_partition in extents} | set(topics), prefix=prefix)
    try:
        for topic, name in names.items():
            ends = {
                topic_partition.partition: extent.end_offset
                for topic_partition, extent in extents.items()
                if topic_partition.topic == topic
            }
            rows = spark.read.format("exactlog").options(**given | {"topics": topic}).load()
            rows.where(_is_below(ends)).createOrReplaceTempView(name)
    except Exception as error:
        raise explain(error) from error
    return names


def view_names(topics: Iterable[str], *, prefix: str = "") -> dict[str, str]:
    """Compute the view name of each topic, as `register_tables` documents."""
    taken: set[str] = set()
    names = {}
    for topic in sorted(topics):
        plain = prefix + _UNSUPPORTED.sub("_", topic)
        plain = f"t_{plain}" if plain[:1].isdigit() else plain
        name, count = plain, 1
        while name.lower() in taken:
            count += 1
            name = f"{plain}_{count}"
        taken.add(name.lower())
        names[topic] = name
    return names


def profile(
    spark: "SparkSession",
    *,
    path: str | Path | None = None,
    bootstrap: str | Connection | None = None,
    topics: Sequence[str] = (),
    options: Mapping[str, str] | None = None,
) -> "DataFrame":
    """Return one row of counts for each partition. With `path`, the workers read only batch headers.

        topic, partition
        version             the delta version that was read; NULL for a broker
        log_start_offset, last_stable_offset, end_offset
        records             committed + aborted + open
        committed           visible to read_committed, plus waiting
        waiting             committed, but after an open transaction
        aborted, open       records of aborted and of open transactions
        markers             transaction markers
        bytes               the approximate size; 0 if unknown

    Args:
        path, bootstrap, topics, options: as for `register_tables`. `isolation` and `includeControl` are ignored.

    Raises:
        InvalidOptionError: the arguments are invalid.
        ExactlogError: the log cannot be read.
    """
    parsed = parse_read_options(_options(path, bootstrap, topics, options))
    try:
        extents, counted = _plan(parsed)
        rows = spark.createDataFrame(extents, _EXTENTS_DDL)
        indexes = spark.range(0, len(counted), 1, max(1, len(counted)))
        counts = indexes.mapInArrow(partial(count_slices, counted=counted, options=parsed), COUNTS_DDL)
        return _joined(rows, counts)
    except ExactlogError:
        raise
    except Exception as error:
        raise explain(error) from error


def _options(
    path: str | Path | None,
    bootstrap: str | Connection | None,
    topics: Sequence[str],
    options: Mapping[str, str] | None,
) -> dict[str, str]:
    return {**(options or {}), **options_of_log(path, bootstrap, topics)}


def _plan(options: ReadOptions) -> tuple[list[tuple[object, ...]], list[CountedSlice]]:
    """Return one row of offsets for each partition, and the slices to count."""
    committed = replace(options, isolation=IsolationLevel.READ_COMMITTED)
    everything = replace(options, isolation=IsolationLevel.READ_UNCOMMITTED)
    rows: list[tuple[object, ...]] = []
    counted: list[CountedSlice] = []
    with closing(open_source(committed)) as stable, closing(open_source(everything)) as source:
        stable_ends = {topic_partition: extent.end_offset for topic_partition, extent in stable.extents().items()}
        for topic_partition, extent in source.extents().items():
            stable_end = min(stable_ends.get(topic_partition, extent.start_offset), extent.end_offset)
            stable_end = max(stable_end, extent.start_offset)
            rows.append(
                (
                    *topic_partition,
                    extent.version,
                    extent.start_offset,
                    stable_end,
                    extent.end_offset,
                    extent.size_bytes,
                )
            )
            decided = Slice(*topic_partition, extent.start_offset, stable_end, version=extent.version)
            open_end = replace(decided, start_offset=stable_end, end_offset=extent.end_offset)
            if decided.start_offset < decided.end_offset:
                pieces = source.split(decided, bytes_max=options.bytes_per_partition_max)
                counted += [CountedSlice(piece, is_decided=True) for piece in pieces]
            if open_end.start_offset < open_end.end_offset:
                counted.append(CountedSlice(open_end, is_decided=False))
    return rows, counted


def _is_below(ends: Mapping[int, int]) -> str:
    """Build the SQL condition that limits a view to these end offsets, because Spark plans the scan only later."""
    cases = " ".join(f"WHEN {partition} THEN `offset` < {end}" for partition, end in sorted(ends.items()))
    return f"CASE `partition` {cases} ELSE false END" if cases else "false"


def _joined(rows: "DataFrame", counts: "DataFrame") -> "DataFrame":
    from pyspark.sql import functions as f  # noqa: PLC0415  optional dependency

    totals = counts.groupBy("topic", "partition").agg(*(f.sum(name).alias(name) for name in COUNTS))
    joined = rows.join(totals, ["topic", "partition"], "left").fillna(0, list(COUNTS))
    records = (f.col("committed") + f.col("aborted") + f.col("open")).alias("records")
    names = ("version", "log_start_offset", "last_stable_offset", "end_offset")
    return joined.select("topic", "partition", *names, records, *COUNTS, "bytes").orderBy("topic", "partition")
