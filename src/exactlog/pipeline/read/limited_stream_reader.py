"""The stream reader for Spark 4.2 and later, which pass the start of a batch and so allow limits on its size."""

import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from pyspark.sql.streaming.datasource import (
    ReadAllAvailable,
    ReadLimit,
    ReadMaxBytes,
    ReadMaxRows,
    SupportsTriggerAvailableNow,
)

from exactlog.core.log.positions import ChangeKind, ReadPosition
from exactlog.core.model.errors import UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.admission import admit
from exactlog.pipeline.read.row_layout import ColumnPlan
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.stream_offsets import (
    START_AGAIN,
    Position,
    StreamOffset,
    StreamOffsetError,
    describe_position,
    parse_offset,
    recreated_topics,
)
from exactlog.pipeline.read.stream_reader import ROW_COLUMN, BaseStreamReader, unread

if TYPE_CHECKING:
    from pyspark.sql.types import StructType


class StreamReader(BaseStreamReader, SupportsTriggerAvailableNow):
    """A stream reader with admission control."""

    def __init__(
        self,
        schema: "StructType",
        options: Mapping[str, str],
        *,
        plan: ColumnPlan | None = None,
        is_table: bool = False,
    ) -> None:
        super().__init__(schema, options, plan=plan, is_table=is_table)
        self._turn = 0
        self._lags: list[int] = []  # of each partition, after the batch that was planned last
        self._triggered_at: float | None = None

    def latestOffset(self, start: dict[str, Any], limit: ReadLimit) -> dict[str, Any]:  # noqa: N802  Spark's name
        """Return the end of the next batch, or `start` itself if there is no new data."""
        with preserve_hints():
            offset = parse_offset(start)
            extents, source = self._poll(), self._opened()
            self._warn_of_other_topics(offset)
            resumed = self._resume(offset, extents)
            # A partition whose records have all expired joins too. Once its topic is known, it would otherwise look
            # like an added partition, which starts at offset 0. An empty one joins if the source may have changed
            # places, because the sink recognizes an exchange by the new positions of both sources.
            joined = {
                name: self._begun_at(
                    name, replace(source.begin(name, extent, None), offset=self._joining_offset(name, offset))
                )
                for name, extent in extents.items()
                if name not in resumed and (extent.end_offset > 0 or not all(map(self._is_selected, resumed)))
            }
            positions = {**resumed, **joined}
            pieces = [
                unread(topic_partition, positions[topic_partition], extents[topic_partition])
                for topic_partition in extents
                if topic_partition in positions
            ]
            if self._waits_for_more(pieces):
                self._lags = [piece.end_offset - piece.start_offset for piece in pieces]
                return start
            rows_max, bytes_max = self._limits(limit)
            ends = admit(
                pieces,
                source.size,
                rows_max=rows_max,
                bytes_max=bytes_max,
                turn=self._turn,
                rounds_like_connector=self._options.rounds_like_connector,
            )
            self._turn += 1
            self._lags = [piece.end_offset - end for piece, end in zip(pieces, ends, strict=True)]
            for piece, end in zip(pieces, ends, strict=True):
                topic_partition = TopicPartition(piece.topic, piece.partition)
                if positions[topic_partition].offset < end:
                    positions[topic_partition] = self._position_after(
                        replace(piece, end_offset=end), positions[topic_partition], extents[topic_partition]
                    )
            # A dropped topic needs a new offset even without records, because another source may take it now.
            is_unchanged = positions == offset.positions and self._dropped(positions) == offset.dropped
            if is_unchanged and not recreated_topics(offset, source.topic_ids):
                return start
            self._triggered_at = time.monotonic()
            began = {**resumed, **joined} if offset.is_initial else joined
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
        """Return the end of the log at the last poll, and the lag, for progress reports.

        Spark takes no `metrics` from a Python source, so the lag is a part of this offset, which Spark never stores.
        """
        if self._extents is None:
            return None
        ends = {
            topic_partition: Position(extent.end_offset, extent.version)
            for topic_partition, extent in self._extents.items()
        }
        lags = self._lags or [0]
        return self._offset(ends).document() | {
            "offset_lag": sum(lags),
            "minOffsetsBehindLatest": min(lags),
            "avgOffsetsBehindLatest": sum(lags) / len(lags),
            "maxOffsetsBehindLatest": max(lags),
        }

    def _resume(self, offset: StreamOffset, extents: Mapping[TopicPartition, Extent]) -> dict[TopicPartition, Position]:
        """Return the positions from which the stream continues. Raise if records are lost and that is not accepted."""
        source, recreated = self._opened(), self._check_same_log(offset)
        positions = dict(offset.positions)  # A deselected or deleted partition keeps its position, in case it returns.
        for topic_partition, position in offset.positions.items():
            if topic_partition.topic in recreated:
                positions[topic_partition] = position.moved_to(ReadPosition(0))
            elif not self._is_selected(topic_partition) or self._waits_for_permission(topic_partition, offset):
                continue
            elif not self._exists(topic_partition, offset, extents):
                self._report_deleted(topic_partition, position)
            elif (change := self._change(topic_partition, offset)) is None:
                if position.offset < extents[topic_partition].end_offset and self._options.fail_on_data_loss:
                    source.check_versions(topic_partition, position)
            elif change.kind is not ChangeKind.TRIMMED:  # `partitions` reports the deleted offsets.
                version = extents[topic_partition].version if change.kind.is_other_log else position.version
                positions[topic_partition] = replace(position.moved_to(change.resume), version=version)
        return positions

    def _waits_for_more(self, pieces: Sequence[Slice]) -> bool:
        """Apply `minOffsetsPerTrigger`. As in Spark's Kafka source, the first batch of a run does not wait."""
        least = self._options.offsets_per_trigger_min
        if least is None or self._is_frozen or self._triggered_at is None:
            return False
        is_overdue = (time.monotonic() - self._triggered_at) * 1000 >= self._options.trigger_delay_ms_max
        return not is_overdue and sum(piece.end_offset - piece.start_offset for piece in pieces) < least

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

    def _position_after(self, piece: Slice, position: Position, extent: Extent) -> Position:
        """Return the position after a slice that follows `position`."""
        rows = None
        if self._counts_rows:
            if position.rows is None:
                raise StreamOffsetError(
                    f"the rows of topic {piece.topic}, partition {piece.partition} have not been counted up to "
                    f"{describe_position(position)}, because the stream was read without {ROW_COLUMN} until then",
                    hint=f"leave {ROW_COLUMN} out of the schema, or {START_AGAIN}",
                )
            rows = position.rows + self._guarded().count_rows(piece)
        topic_partition = TopicPartition(piece.topic, piece.partition)
        history = self._histories[topic_partition]
        reached = history.advance(position.in_topic(None), piece.end_offset, stable_end=extent.end_offset)
        return self._opened().position_at(topic_partition, extent, piece.end_offset, rows).moved_to(reached)
