"""The segment that receives new batches, and the rule for rolling it."""

import sys

from exactlog.core.log.index_format import POSITION_MAX, RELATIVE_OFFSET_MAX
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.segments.segment import Segment
from exactlog.storage.settings import LogSettings


class ActiveSegment:
    """A segment and its size including pending writes.

    Attributes:
        position: the file position of the next batch.
    """

    __slots__ = (
        "_began_ms",
        "_end_max",
        "_first_timestamp",
        "_last_offset_max",
        "_retention_ms",
        "_segment_ms",
        "_timestamp_max",
        "position",
        "segment",
    )

    def __init__(self, segment: Segment, settings: LogSettings) -> None:
        self.segment = segment
        self.position = segment.size
        self._last_offset_max = segment.base_offset + RELATIVE_OFFSET_MAX
        self._first_timestamp: int | None = None
        self._began_ms: int | None = None
        self.apply(settings)

    def apply(self, settings: LogSettings) -> None:
        """Apply new topic settings from the next batch on."""
        self._end_max = min(settings.segment_bytes, POSITION_MAX)
        self._segment_ms = settings.segment_ms
        self._retention_ms = settings.followed_retention.ms
        self._timestamp_max: int | None = None  # The latest timestamp that fits. Computed on first use.

    def begin(self, header: BatchHeader, now_ms: int) -> None:
        """Record the segment's first batch."""
        self._began_ms = now_ms
        self._first_timestamp = header.max_timestamp

    def has_room_for(self, header: BatchHeader, size_bytes: int) -> bool:
        """Return whether a batch fits within `segment.bytes`, `segment.ms` and the index's offset range.

        The first batch always fits. As in Kafka, `segment.ms` compares the batch's timestamp with that of the segment's
        first batch, not with the clock. Without a first timestamp or a retention, the segment never rolls by time.
        """
        return not self.position or (
            self.position + size_bytes <= self._end_max
            and header.max_timestamp <= (self._timestamp_max or self._find_timestamp_max())
            and header.base_offset + header.last_offset_delta <= self._last_offset_max
        )

    def _find_timestamp_max(self) -> int:
        if self._first_timestamp is None:
            self._first_timestamp = self._read_first_timestamp()
        start_ms = self._first_timestamp
        if self._retention_ms is not None and self._began_ms is not None:
            # Records that arrive already expired share one segment. Otherwise a backfill of years would create a
            # segment for each batch. The span begins where the retention does.
            start_ms = max(start_ms, self._began_ms - self._retention_ms)
        self._timestamp_max = sys.maxsize if start_ms < 0 else start_ms + self._segment_ms
        return self._timestamp_max

    def _read_first_timestamp(self) -> int:
        """Read the first batch's timestamp from disk, for a segment that existed before this object."""
        try:
            _, first = next(self.segment.headers_from(0))
        except DamageError:  # The corruption does not affect appends, and readers will report it.
            return NO_TIMESTAMP
        return first.base_timestamp if first.lacks_max_timestamp else first.max_timestamp
