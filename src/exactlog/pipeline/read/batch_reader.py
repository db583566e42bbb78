"""Implements `spark.read.format("exactlog")`.

Planning runs in a Python process on the driver, and `read` runs in the workers. The plan fixes the offsets and the
version of each partition, so all tasks see one state of it.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pyspark
from msgspec.structs import replace
from pyspark.sql.datasource import DataSourceReader, InputPartition

from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import InvalidOptionError, preserve_hints
from exactlog.pipeline.read.bounds import bounded_extents, check_start
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.narrowing import Interval, Narrowing
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.pinned_extents import pinned_extents
from exactlog.pipeline.read.planning import narrow, plan_tasks
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import RowLayout
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.datasource import Filter
    from pyspark.sql.types import StructType

ROW_COLUMN: Final = "row_seq"

_KEEPS_FILTERS_WITH_SCAN: Final = hasattr(DataSourceReader, "pushLimit")
"""Spark 4.2 caches the plan for one scan's filters with the DataFrame, so every other scan of it would lose rows.

Spark versions with limit pushdown (SPARK-58551) keep that plan with the scan.
"""


def open_batch_reader(
    schema: "StructType", options: Mapping[str, str], *, frame_id: str | None = None
) -> "BatchReader":
    """Create the reader. It pushes filters down only if `pushDown` is set and this Spark version does so safely."""
    reader = BatchReader(schema, options, frame_id=frame_id)
    if not reader.options.push_down:
        return reader
    if not hasattr(DataSourceReader, "pushFilters"):
        with preserve_hints():
            raise InvalidOptionError(
                f"pushDown needs filter pushdown, which Spark {pyspark.__version__} lacks", hint="Remove the option."
            )
    if not _KEEPS_FILTERS_WITH_SCAN:
        warn_from_worker(
            f"pushDown is ignored on Spark {pyspark.__version__}, which would apply one query's filters to later "
            "queries of the same DataFrame. Narrow the read with topics, startingVersion or a partition's path."
        )
        return reader
    return NarrowedBatchReader(schema, options, frame_id=frame_id)


class TaskPieces(InputPartition):
    """The slices that one task reads."""

    def __init__(self, pieces: Sequence[Slice]) -> None:
        super().__init__(None)
        self.pieces = tuple(pieces)


class BatchReader(DataSourceReader):
    """Reads a fixed range of a log, from a data directory or a broker.

    Args:
        schema: the requested columns.
        options: the options of `read_options`. Names are case-insensitive.
        frame_id: identifies the DataFrame, so that all its plans use the same extents. None reads the current ones.

    Raises:
        InvalidOptionError, InvalidSchemaError: the options or the schema are invalid.
    """

    def __init__(self, schema: "StructType", options: Mapping[str, str], *, frame_id: str | None = None) -> None:
        self._frame_id = frame_id
        with preserve_hints():
            parsed = parse_read_options(options)
            self._layout = RowLayout(schema, parsed)
        if parsed.path is not None:  # Workers may have another working directory.
            parsed = replace(parsed, path=str(Path(parsed.path).absolute()))
        self._columns = self._layout.log_names
        self.options = parsed
        self._narrowing = Narrowing()

    def partitions(self) -> list[InputPartition]:
        """Plan one or more tasks for each partition that has rows."""
        with preserve_hints():
            source = open_source(self.options, self._columns)
            try:
                tasks = plan_tasks(
                    self._guarded(source),
                    list(self._pieces(source)),
                    bytes_max=self.options.bytes_per_partition_max if self._can_skip_rows else None,
                    tasks_min=self.options.tasks_min,
                    offsets_max=self.options.offsets_per_task_max,
                )
            finally:
                source.close()
        return [TaskPieces(pieces) for pieces in tasks]

    def read(self, partition: InputPartition) -> "Iterator[pa.RecordBatch]":
        if not isinstance(partition, TaskPieces):  # Spark passes a placeholder if no task was planned.
            return
        with preserve_hints():
            source = open_source(self.options, self._columns)
            try:
                yield from self._layout.read(source, partition.pieces)
            finally:
                source.close()

    @property
    def _counts_rows(self) -> bool:
        return ROW_COLUMN in self._columns

    @property
    def _can_skip_rows(self) -> bool:
        """Return whether a task may start mid-partition. Over a broker, `row_seq` needs all earlier rows."""
        return self.options.path is not None or not self._counts_rows

    def _guarded(self, source: BrokerSource | PathSource) -> GuardedSource:
        return GuardedSource(source, fail_on_data_loss=self.options.fail_on_data_loss)

    def _extents(self, source: BrokerSource | PathSource) -> Mapping[TopicPartition, Extent]:
        extents = source.extents()
        if not isinstance(source, PathSource):
            return bounded_extents(self.options, extents, source)
        if isinstance(version := self.options.starting_version, int) and version:  # Version 0 means earliest.
            for topic_partition, extent in extents.items():
                start = source.first_added(topic_partition, version)
                check_start(self.options, topic_partition, extent, start, extent.end_offset)
        return extents

    def _pieces(self, source: BrokerSource | PathSource) -> Iterator[Slice]:
        """Yield the slice to read from each partition."""
        load = partial(self._extents, source)
        extents = load() if self._frame_id is None else pinned_extents(self._frame_id, load)
        for topic_partition, extent in extents.items():
            if not self._narrowing.admits(topic_partition):
                continue
            whole = Slice(
                topic_partition.topic,
                topic_partition.partition,
                extent.start_offset,
                extent.end_offset,
                version=extent.version,
                size_bytes=extent.size_bytes,
            )
            piece = self._narrowed(source, whole)
            if piece.start_offset == piece.end_offset:
                continue
            if self._counts_rows:
                before = replace(whole, end_offset=piece.start_offset)
                is_first = before.start_offset == before.end_offset
                piece = replace(piece, first_row=0 if is_first else self._guarded(source).count_rows(before))
            yield piece

    def _narrowed(self, source: BrokerSource | PathSource, piece: Slice) -> Slice:
        narrowing = self._narrowing
        piece = narrow(piece, start_offset=narrowing.offsets.low, end_offset=narrowing.offsets.high + 1)
        if not isinstance(source, PathSource):
            return piece
        added = _added_by(source, piece, narrowing.versions)
        piece = narrow(piece, start_offset=added.low, end_offset=added.high + 1)
        if narrowing.not_before_ms is not None and piece.start_offset < piece.end_offset:
            start = source.skip_older(piece, narrowing.not_before_ms)
            piece = narrow(piece, start_offset=start, end_offset=piece.end_offset)
        return piece


class NarrowedBatchReader(BatchReader):
    """A reader that uses pushed-down filters to read less (`pushDown`)."""

    def pushFilters(self, filters: "list[Filter]") -> "Iterable[Filter]":  # noqa: N802  Spark's name
        """Narrow the read, and return the filters that Spark must still apply."""
        from exactlog.pipeline.read.predicates import push_predicates  # noqa: PLC0415  needs Spark 4.1

        pushed = push_predicates(filters)
        self._narrowing, left = pushed.narrowing, pushed.left
        if not self._can_skip_rows:
            self._narrowing = replace(self._narrowing, offsets=Interval(high=self._narrowing.offsets.high))
            left = tuple(each for each in filters if each in left or getattr(each, "attribute", None) == ("offset",))
        return left


def _added_by(source: PathSource, piece: Slice, versions: Interval) -> Interval:
    """Return the offsets that a range of versions added. A bound whose version has expired is left open."""
    topic_partition, newest = TopicPartition(piece.topic, piece.partition), piece.version or 0
    if versions.low > newest or versions.high < 0:
        return Interval(low=piece.end_offset)
    low, high = piece.start_offset, piece.end_offset - 1
    with suppress(VersionExpiredError):
        if versions.low > 0:
            low = source.first_added(topic_partition, versions.low)
    with suppress(VersionExpiredError):
        if versions.high < newest:
            high = source.first_added(topic_partition, versions.high + 1) - 1
    return Interval(low, high)
