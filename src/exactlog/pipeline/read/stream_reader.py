"""Implements `spark.readStream.format("exactlog")`.

A Python process on the driver plans the offsets. It lives as long as the query and keeps its tables open, so it reads
only the new part of each delta log. `read` runs in the workers.
"""

from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from pyspark.sql.datasource import DataSourceStreamReader, InputPartition
from pyspark.sql.streaming.datasource import (
    ReadAllAvailable,
    ReadLimit,
    ReadMaxBytes,
    ReadMaxRows,
    SupportsTriggerAvailableNow,
)

from exactlog.core.model.errors import NotFoundError, UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.admission import admit
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.planning import plan_tasks
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.stream_offsets import (
    START_AGAIN,
    OtherLogError,
    Position,
    StreamOffset,
    StreamOffsetError,
    StreamRecordsRemovedError,
    check_same_log,
    describe_position,
    parse_offset,
)
from exactlog.pipeline.read.stream_source import StreamSource, open_stream_source
from exactlog.pipeline.schema import arrow_schema, check_schema

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType

ROW_COLUMN = "row_seq"


class StreamTask(InputPartition):
    """The slices of one task, and their topic's id at planning time."""

    def __init__(self, pieces: Sequence[Slice], topic_id: str | None) -> None:
        super().__init__(None)
        self.pieces = tuple(pieces)
        self.topic_id = topic_id


class StreamReader(DataSourceStreamReader, SupportsTriggerAvailableNow):
    """Streams a log from a data directory or a broker. `stream_offsets` defines its position.

    With read_committed, a batch ends at or before the last stable offset. All transactions below that offset have
    ended, so a replayed batch has the same rows. Errors name the topic, partition, offset and version.

    Args:
        schema: the requested columns.
        options: the options of `read_options`. Names are case-insensitive.

    Raises:
        InvalidOptionError, InvalidSchemaError: the options or the schema are invalid.
    """

    def __init__(self, schema: "StructType", options: Mapping[str, str]) -> None:
        with preserve_hints():
            self._columns = check_schema(schema)
            parsed = parse_read_options(options, is_stream=True)
        if parsed.path is not None:  # Workers may have another working directory.
            parsed = replace(parsed, path=str(Path(parsed.path).absolute()))
        self._schema = schema
        self._options = parsed
        self._source: StreamSource | None = None
        self._extents: Mapping[TopicPartition, Extent] | None = None  # From the last poll.
        self._is_frozen = False
        self._turn = 0

    # --- offsets ------------------------------------------------------------------------------------------------

    def initialOffset(self) -> dict[str, Any]:  # noqa: N802  Spark's name
        with preserve_hints():
            extents, source = self._poll(), self._opened()
            start = self._options.starting_version if self._options.path else self._options.starting_offsets
            positions = {
                topic_partition: self._counted(source.begin(topic_partition, extent, start))
                for topic_partition, extent in extents.items()
            }
            return self._offset(positions, is_initial=True).document()

    def latestOffset(self, start: dict[str, Any], limit: ReadLimit) -> dict[str, Any]:  # noqa: N802  Spark's name
        """Return the end of the next batch, or `start` itself if there is no new data."""
        with preserve_hints():
            offset = parse_offset(start)
            extents, source = self._poll(), self._opened()
            self._check(offset, extents)
            joined = {
                topic_partition: self._counted(source.begin(topic_partition, extent, None))
                for topic_partition, extent in extents.items()
                if topic_partition not in offset.positions and extent.start_offset < extent.end_offset
            }
            positions = {**offset.positions, **joined}
            pieces = [
                _piece(topic_partition, positions[topic_partition], extents[topic_partition])
                for topic_partition in extents
                if topic_partition in positions
            ]
            rows_max, bytes_max = self._limits(limit)
            ends = admit(pieces, source, rows_max=rows_max, bytes_max=bytes_max, turn=self._turn)
            self._turn += 1
            for piece, end in zip(pieces, ends, strict=True):
                if piece.start_offset < end:
                    topic_partition = TopicPartition(piece.topic, piece.partition)
                    positions[topic_partition] = self._position_after(
                        replace(piece, end_offset=end), positions[topic_partition], extents[topic_partition]
                    )
            if positions == offset.positions:
                return start
            began = {**offset.positions, **joined} if offset.is_initial else joined
            begun = {topic_partition: position.offset for topic_partition, position in began.items()}
            return self._offset(positions, begun=begun, before=offset).document()

    def getDefaultReadLimit(self) -> ReadLimit:  # noqa: N802  Spark's name
        """Return one limit. If both are set, `latestOffset` also applies the byte limit."""
        if self._options.rows_per_trigger_max is not None:
            return ReadMaxRows(self._options.rows_per_trigger_max)
        if self._options.bytes_per_trigger_max is not None:
            return ReadMaxBytes(self._options.bytes_per_trigger_max)
        return ReadAllAvailable()

    def prepareForTriggerAvailableNow(self) -> None:  # noqa: N802  Spark's name
        """Freeze the extents, so that the query ends at the current end of the log."""
        with preserve_hints():
            self._is_frozen = False
            self._poll()
            self._is_frozen = True

    def reportLatestOffset(self) -> dict[str, Any] | None:  # noqa: N802  Spark's name
        """Return the end of the log at the last poll, for progress reports."""
        if self._extents is None:
            return None
        ends = {
            topic_partition: Position(extent.end_offset, extent.version)
            for topic_partition, extent in self._extents.items()
        }
        return self._offset(ends).document()

    def stop(self) -> None:
        if self._source is not None:
            self._source.close()
            self._source = None

    # --- rows ---------------------------------------------------------------------------------------------------

    def partitions(self, start: dict[str, Any], end: dict[str, Any]) -> list[InputPartition]:
        """Plan one task for each partition with new data, or several if there is much of it."""
        with preserve_hints():
            last = parse_offset(end)
            ranges = last.ranges_from(parse_offset(start))
            if not ranges:
                return []
            extents = self._poll() if self._extents is None else self._extents
            source = self._opened()
            check_same_log(last, cluster_id=source.cluster_id, topic_ids=source.topic_ids, is_path=self._is_path)
            pieces = []
            for topic_partition, found in ranges.items():
                extent = _extent_of(topic_partition, last.positions[topic_partition], extents)
                begun = Position(found.start, found.start_version)
                _reject_removed(topic_partition, begun, extent)
                if found.end > extent.end_offset:
                    raise _shrunk(topic_partition, last.positions[topic_partition], extent.end_offset)
                piece = _piece(topic_partition, begun, replace(extent, end_offset=found.end))
                pieces.append(replace(piece, first_row=found.first_row if self._counts_rows else None))
            # Counting rows over a broker fetches them, so do not split and count them again.
            is_whole = self._counts_rows and not self._is_path
            bytes_max = None if is_whole else self._options.bytes_per_partition_max
            tasks = plan_tasks(source, pieces, bytes_max=bytes_max)
            return [StreamTask(task, source.topic_ids.get(task[0].topic)) for task in tasks]

    def read(self, partition: InputPartition) -> "Iterator[pa.RecordBatch]":
        if not isinstance(partition, StreamTask):  # Spark passes a placeholder if no task was planned.
            return
        with preserve_hints():
            source = open_stream_source(self._options, self._columns)
            try:
                now_id, piece = source.topic_id(partition.pieces[0]), partition.pieces[0]
                if partition.topic_id is not None and now_id not in {None, partition.topic_id}:
                    raise OtherLogError(
                        f"topic {piece.topic} was deleted and recreated before offset {piece.start_offset} of "
                        f"partition {piece.partition} was read",
                        hint=START_AGAIN,
                    )
                yield from read_rows(source, partition.pieces, arrow_schema(self._schema))
            finally:
                source.close()

    @property
    def _is_path(self) -> bool:
        return self._options.path is not None

    @property
    def _counts_rows(self) -> bool:
        return ROW_COLUMN in self._columns

    def _opened(self) -> StreamSource:
        if self._source is None:
            self._source = open_stream_source(self._options, self._columns)
        return self._source

    def _poll(self) -> Mapping[TopicPartition, Extent]:
        """Poll the source for its extents, unless they are frozen."""
        if self._extents is None or not self._is_frozen:
            self._extents = self._opened().extents()
        return self._extents

    def _limits(self, limit: ReadLimit) -> tuple[int | None, int | None]:
        """Return the row limit and the byte limit of a batch."""
        if isinstance(limit, ReadAllAvailable):
            return None, None
        rows_max, bytes_max = self._options.rows_per_trigger_max, self._options.bytes_per_trigger_max
        if isinstance(limit, ReadMaxRows):
            return limit.max_rows, bytes_max
        if isinstance(limit, ReadMaxBytes):
            return rows_max, limit.max_bytes
        raise UnsupportedError(f"an exactlog stream does not support the limit {type(limit).__name__}")

    def _counted(self, position: Position) -> Position:
        """Start the row count of a partition's first position, if `row_seq` is requested."""
        return replace(position, rows=0) if self._counts_rows else position

    def _position_after(self, piece: Slice, position: Position, extent: Extent) -> Position:
        """Return the position after a slice that starts at `position`."""
        source, topic_partition, rows = self._opened(), TopicPartition(piece.topic, piece.partition), None
        if self._counts_rows:
            if position.rows is None:
                raise StreamOffsetError(
                    f"the rows of {_named(topic_partition)} have not been counted up to "
                    f"{describe_position(position)}, because the stream was read without {ROW_COLUMN} until then",
                    hint=f"leave {ROW_COLUMN} out of the schema, or {START_AGAIN}",
                )
            rows = position.rows + source.count_rows(piece)
        return source.position_at(topic_partition, extent, piece.end_offset, rows)

    def _offset(
        self,
        positions: Mapping[TopicPartition, Position],
        *,
        begun: Mapping[TopicPartition, int] | None = None,
        before: StreamOffset | None = None,
        is_initial: bool = False,
    ) -> StreamOffset:
        source = self._opened()
        return StreamOffset(
            positions=positions,
            begun=begun or {},
            topic_ids={**(before.topic_ids if before else {}), **source.topic_ids},
            cluster_id=source.cluster_id or (before.cluster_id if before else None),
            is_initial=is_initial,
        )

    def _check(self, offset: StreamOffset, extents: Mapping[TopicPartition, Extent]) -> None:
        """Raise if resuming from an offset would lose or repeat records."""
        source, topics = self._opened(), self._options.topics
        check_same_log(offset, cluster_id=source.cluster_id, topic_ids=source.topic_ids, is_path=self._is_path)
        for topic_partition, position in offset.positions.items():
            if topics and topic_partition.topic not in topics:
                continue  # Keep its position in case the topic is requested again.
            extent = _extent_of(topic_partition, position, extents)
            _reject_removed(topic_partition, position, extent)
            if position.offset < extent.end_offset:
                source.check_versions(topic_partition, position)
            elif position.offset > extent.end_offset and position.offset > source.log_end(topic_partition):
                raise _shrunk(topic_partition, position, extent.end_offset)


def _piece(topic_partition: TopicPartition, position: Position, extent: Extent) -> Slice:
    """Return the unread part of a partition, with a size in proportion to its offsets."""
    end_offset = max(position.offset, extent.end_offset)
    fraction = (end_offset - position.offset) / max(1, extent.end_offset - extent.start_offset)
    return Slice(
        topic_partition.topic,
        topic_partition.partition,
        position.offset,
        end_offset,
        version=extent.version,
        size_bytes=round(extent.size_bytes * min(1, fraction)),
    )


def _extent_of(topic_partition: TopicPartition, position: Position, extents: Mapping[TopicPartition, Extent]) -> Extent:
    extent = extents.get(topic_partition)
    if extent is None:
        raise NotFoundError(
            f"{_named(topic_partition)} no longer exists; the stream is at {describe_position(position)} in it",
            hint=f"list the remaining topics in the option topics, or {START_AGAIN}",
        )
    return extent


def _reject_removed(topic_partition: TopicPartition, position: Position, extent: Extent) -> None:
    if position.offset < extent.start_offset:
        version = "" if extent.version is None else f", in version {extent.version}"
        raise StreamRecordsRemovedError(
            f"the stream is at {describe_position(position)} in {_named(topic_partition)}, but the records before "
            f"offset {extent.start_offset} have been deleted{version}",
            hint=f"{START_AGAIN}; set retention.ms and retention.bytes to cover the stream's longest lag",
        )


def _shrunk(topic_partition: TopicPartition, position: Position, end_offset: int) -> OtherLogError:
    return OtherLogError(
        f"the stream is at {describe_position(position)} in {_named(topic_partition)}, but the partition ends at "
        f"offset {end_offset}: it is another log, it has lost records, or the isolation level has changed",
        hint=f"read the log that the checkpoint belongs to, or {START_AGAIN}",
    )


def _named(topic_partition: TopicPartition) -> str:
    return f"topic {topic_partition.topic}, partition {topic_partition.partition}"
