"""The segment that appends go to next, as decided: bytes may still wait for their round."""

import sys

from exactlog.core.log.index_format import POSITION_MAX, RELATIVE_OFFSET_MAX
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.record.batch_format import LENGTH_OVERHEAD, BatchHeader
from exactlog.storage.segments.segment import Segment
from exactlog.storage.settings import LogSettings


class ActiveSegment:
    """A segment, and how far it is filled by what is decided.

    Attributes:
        position: where the next batch goes.
    """

    __slots__ = (
        "_end_max",
        "_first_timestamp",
        "_last_offset_max",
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
        self.apply(settings)

    def apply(self, settings: LogSettings) -> None:
        """Works under other settings of its topic from the next batch on."""
        self._end_max = min(settings.segment_bytes, POSITION_MAX)
        self._segment_ms = settings.segment_ms
        self._timestamp_max: int | None = None  # of a batch that may still go here; None: to be found out

    def begin(self, header: BatchHeader) -> None:
        """This is its first batch."""
        self._first_timestamp = header.max_timestamp

    def has_room_for(self, header: BatchHeader) -> bool:
        """Whether a batch may still go here: by `segment.bytes`, by its offset, and by the age of the first batch.

        The first batch always may. As in Kafka, `segment.ms` compares the batches' own timestamps: a segment rolls when
        a batch comes that is so much younger than its first one. Without timestamps it does not.
        """
        if not self.position:
            return True
        timestamp_max = self._timestamp_max
        if timestamp_max is None:
            timestamp_max = self._timestamp_max = self._find_timestamp_max()
        return (
            self.position + header.batch_length + LENGTH_OVERHEAD <= self._end_max
            and header.max_timestamp <= timestamp_max
            and header.base_offset + header.last_offset_delta <= self._last_offset_max
        )

    def _find_timestamp_max(self) -> int:
        if self._first_timestamp is None:
            self._first_timestamp = self._read_first_timestamp()
        return sys.maxsize if self._first_timestamp < 0 else self._first_timestamp + self._segment_ms

    def _read_first_timestamp(self) -> int:
        """Of the first batch, which an earlier life has written."""
        try:
            _, first = next(self.segment.headers_from(0))
        except DamageError:  # it is in nobody's way here: who reads it is told
            return NO_TIMESTAMP
        return first.max_timestamp
