"""Infers the type of a log's JSON values, from a sample in one process or from all values with Spark."""

import pickle
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Final

import pyarrow as pa
from msgspec.structs import replace

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice, Source
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.typed.records import advise_fields, infer_fields
from exactlog.pipeline.typed.shapes import Fields, merge

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

SAMPLED_OFFSETS: Final = 10_000
"""How many offsets a sample takes from each end of a partition."""
_ADVISED_OFFSETS: Final = 500
_ADVISED_SLICES: Final = 4

_HEADERS: Final = pa.list_(pa.struct([("name", pa.string()), ("value", pa.binary())]))
_VALUES: Final = pa.schema([("value", pa.binary()), ("headers", _HEADERS)])


def sample_fields(options: ReadOptions) -> Fields:
    """Infer the fields from the oldest and the newest records of each partition."""
    with closing(open_source(options, _VALUES.names)) as source:
        pieces = []
        for topic_partition, extent in source.extents().items():
            start, end = extent.start_offset, extent.end_offset
            head_end = min(start + SAMPLED_OFFSETS, end)
            ranges = ((start, head_end), (max(head_end, end - SAMPLED_OFFSETS), end))
            pieces += [Slice(*topic_partition, *offsets, version=extent.version) for offsets in ranges]
        return _fields_of(source, pieces, options)


def scan_fields(spark: "SparkSession", options: ReadOptions, tasks: Sequence[Sequence[Slice]]) -> Fields:
    """Infer the fields from all records of the slices, with one Spark task for each group of slices."""
    fields: Fields = {}
    if tasks:
        indexes = spark.range(0, len(tasks), 1, len(tasks))
        for row in indexes.mapInArrow(partial(_scan, tasks=tasks, options=options), "fields binary").collect():
            merge(fields, pickle.loads(row["fields"]))  # noqa: S301  our own task's result
    return fields


def advise(fields: Fields, options: ReadOptions, pieces: Sequence[Slice]) -> list[str]:
    """Read the first values of the slices, and name the options that would turn text into numbers or dates."""
    heads = [
        replace(piece, end_offset=min(piece.end_offset, piece.start_offset + _ADVISED_OFFSETS))
        for piece in pieces
        if piece.start_offset < piece.end_offset
    ]
    with closing(open_source(options, _VALUES.names)) as source:
        values = pa.chunked_array([rows["value"] for rows in _rows(source, heads[:_ADVISED_SLICES])], pa.binary())
    return list(advise_fields(fields, values.combine_chunks(), options.value_format))


def _scan(
    indexes: Iterable[pa.RecordBatch], *, tasks: Sequence[Sequence[Slice]], options: ReadOptions
) -> Iterator[pa.RecordBatch]:
    with preserve_hints():
        for index in (number for batch in indexes for number in batch.column(0).to_pylist()):
            with closing(open_source(options, _VALUES.names)) as source:
                yield pa.RecordBatch.from_pydict({"fields": [pickle.dumps(_fields_of(source, tasks[index], options))]})


def _fields_of(source: Source, pieces: Sequence[Slice], options: ReadOptions) -> Fields:
    fields: Fields = {}
    for rows in _rows(source, pieces):
        infer_fields(fields, rows["value"], rows["headers"], options.value_format)
    return fields


def _rows(source: Source, pieces: Sequence[Slice]) -> Iterator[pa.RecordBatch]:
    """Read the slices. Deleted records are skipped, because the read that follows deals with them."""
    return read_rows(GuardedSource(source, fail_on_data_loss=False, report=lambda _: None), pieces, _VALUES)
