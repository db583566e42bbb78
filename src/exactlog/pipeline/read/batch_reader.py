"""Implements `spark.read.format("exactlog")`.

Planning runs in a Python process on the driver, and `read` runs in the workers.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from pyspark.sql.datasource import DataSourceReader, InputPartition

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.batch_scan import BatchScan
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import ColumnPlan, RowLayout
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.session_zone import warn_of_zoneless_options
from exactlog.pipeline.tasks import freeze_modules
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType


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
        frame_id: see `BatchScan`.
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
        with preserve_hints():
            parsed = parse_read_options(options)
            self._scan = BatchScan(RowLayout(arrow_schema(schema), parsed, plan=plan), parsed, frame_id=frame_id)
        if parsed.push_down:
            warn_from_worker(
                "pushDown has no effect. Narrow the read with topics, since, startingVersion or a partition's path."
            )

    def partitions(self) -> list[InputPartition]:
        with preserve_hints():
            return [TaskPieces(pieces) for pieces in self._scan.plan()]

    def read(self, partition: InputPartition) -> "Iterator[pa.RecordBatch]":
        warn_of_zoneless_options(self._scan.options.zoneless_times)
        if not isinstance(partition, TaskPieces):  # Spark passes a placeholder if no task was planned.
            return
        with preserve_hints():
            yield from self._scan.read([partition.pieces])
        freeze_modules()
