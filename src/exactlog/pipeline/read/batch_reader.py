"""Implements `spark.read.format("exactlog")`.

Planning runs in a Python process on the driver, and `read` runs in the workers. The plan fixes the offsets and the
version of each partition, so all tasks see one state of it.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace
from pyspark.sql.datasource import DataSourceReader, InputPartition

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.backup_source import choose_cut
from exactlog.pipeline.read.bounds import bounded_extents, check_start
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.pinned_extents import pinned, pinned_extents
from exactlog.pipeline.read.planning import plan_tasks
from exactlog.pipeline.read.read_options import absolute_path, parse_read_options
from exactlog.pipeline.read.row_layout import ColumnPlan, RowLayout
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType

ROW_COLUMN: Final = "row_seq"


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
        plan: see `RowLayout`.

    Raises:
        InvalidOptionError, InvalidSchemaError: the options or the schema are invalid.
    """

    def __init__(
        self,
        schema: "StructType",
        options: Mapping[str, str],
        *,
        frame_id: str | None = None,
        plan: ColumnPlan | None = None,
    ) -> None:
        self._frame_id = frame_id
        with preserve_hints():
            parsed = parse_read_options(options)
            self._layout = RowLayout(schema, parsed, plan=plan)
        if parsed.path is not None:
            parsed = replace(parsed, path=absolute_path(parsed.path))
        if parsed.reads_backup:  # All plans and tasks of the DataFrame read one cut.
            with preserve_hints():
                choose = partial(choose_cut, parsed)
                cut = choose() if frame_id is None else pinned(f"{frame_id}-cut", choose, int)
            parsed = replace(parsed, backup_cut=cut, backup_time_ms=None)
        self._columns = self._layout.log_names
        self.options = parsed
        if parsed.push_down:
            warn_from_worker(
                "pushDown has no effect. Narrow the read with topics, startingVersion or a partition's path."
            )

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
            start, end = extent.start_offset, extent.end_offset
            if start < end:
                first_row = 0 if self._counts_rows else None
                yield Slice(*topic_partition, start, end, extent.version, first_row, extent.size_bytes, extent.cutoff)
