"""Infers the type of a log's JSON values, from a sample in one process or from all values with Spark."""

import json
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

import pyarrow as pa

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice, Source
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.typed.infer import Shape, merge, widen

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SAMPLED_OFFSETS: Final = 10_000
"""How many offsets a sample takes from each end of a partition."""

_VALUES: Final = pa.schema([("value", pa.binary())])


def sample_fields(options: ReadOptions) -> "dict[str, Shape]":
    """Infer the fields from the oldest and the newest records of each partition."""
    with closing(open_source(options, _VALUES.names)) as source:
        pieces = []
        for topic_partition, extent in source.extents().items():
            start, end = extent.start_offset, extent.end_offset
            head_end = min(start + SAMPLED_OFFSETS, end)
            ranges = ((start, head_end), (max(head_end, end - SAMPLED_OFFSETS), end))
            pieces += [Slice(*topic_partition, *offsets, version=extent.version) for offsets in ranges]
        return _fields_of(source, pieces)


def scan_fields(spark: "SparkSession", options: ReadOptions, tasks: Sequence[Sequence[Slice]]) -> "dict[str, Shape]":
    """Infer the fields from all records of the slices, with one Spark task for each group of slices."""
    fields: dict[str, Shape] = {}
    if tasks:
        indexes = spark.range(0, len(tasks), 1, len(tasks))
        for row in indexes.mapInArrow(partial(_scan, tasks=tasks, options=options), "fields string").collect():
            merge(fields, json.loads(row["fields"]))
    return fields


def _scan(
    indexes: Iterable[pa.RecordBatch], *, tasks: Sequence[Sequence[Slice]], options: ReadOptions
) -> Iterator[pa.RecordBatch]:
    with preserve_hints():
        for index in (number for batch in indexes for number in batch.column(0).to_pylist()):
            with closing(open_source(options, _VALUES.names)) as source:
                yield pa.RecordBatch.from_pydict({"fields": [json.dumps(_fields_of(source, tasks[index]))]})


def _fields_of(source: Source, pieces: Sequence[Slice]) -> "dict[str, Shape]":
    """Infer the fields of the slices. Deleted records are skipped, because the read that follows deals with them."""
    fields: dict[str, Shape] = {}
    for batch in read_rows(GuardedSource(source, fail_on_data_loss=False, report=lambda _: None), pieces, _VALUES):
        widen(fields, batch.column(0))
    return fields
