"""A write group: contiguous batches in one segment of one partition, which one round commits together.

Appends join a group until a round takes it. One or more groups are published as one delta version.
"""

from typing import Final

from crc32c import crc32c
from msgspec import Struct

from exactlog.core.deltalog.append_conditions import AppendConditions
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.model.ids import Offset
from exactlog.core.record.batch_format import LENGTH_OVERHEAD, BatchHeader
from exactlog.storage.engines.port import SegmentWrite
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.segments.segment import Segment

JOINED_BYTES_MAX: Final = 32 * 1024


class AddRange(Struct, frozen=True, gc=False):
    """A contiguous range from one origin, which becomes one `add` operation.

    `conditions` and `origin_seq` are set for a conditional append, which always has its own operation.
    """

    offset_start: int
    offset_end: int
    position: int
    size: int
    conditions: AppendConditions | None = None
    origin_seq: int | None = None


class WriteGroup:
    """Consecutive batches in one segment. A batch's offsets and position are fixed when it joins.

    Attributes:
        is_new_segment: whether the group starts the segment.
        end_position: the file position after the last batch.
        first_undecided_offset: the first offset of the oldest transaction that is open at the end of the group, or
            None. The caller of `add` must update it.
    """

    __slots__ = (
        "aborted",
        "base_offset",
        "buffers",
        "conditional_adds",
        "end_offset",
        "end_position",
        "first_undecided_offset",
        "headers",
        "is_new_segment",
        "position",
        "producers",
        "segment",
    )

    def __init__(self, segment: Segment, *, position: int, base_offset: Offset) -> None:
        self.segment = segment
        self.position = self.end_position = position
        self.is_new_segment = position == 0
        self.base_offset = base_offset
        self.end_offset = base_offset
        self.buffers: list[Buffer] = []
        self.headers: list[BatchHeader] = []
        """The batch headers, with their final offsets."""
        self.producers: list[ProducerEntry] = []
        """The producer's entry after each batch, in order. Batches without a producer id have none."""
        self.aborted: list[AbortedTransaction] = []
        """The transactions whose abort markers are in this group, in marker order."""
        self.first_undecided_offset: Offset | None = None
        self.conditional_adds: list[AddRange] = []
        """The conditional appends, in order. The ranges between them have this node as their origin."""

    @property
    def size(self) -> int:
        """The size of the batches in bytes."""
        return self.end_position - self.position

    @property
    def stable_end_offset(self) -> int:
        """The last stable offset as of the end of the group."""
        return self.end_offset if self.first_undecided_offset is None else self.first_undecided_offset

    def add(self, header: BatchHeader, batch: Buffer, producer: ProducerEntry | None) -> None:
        """Add a batch whose header and bytes already have their final offsets."""
        self.headers.append(header)
        self.buffers.append(batch)
        if producer is not None:
            self.producers.append(producer)
        self.end_position += header.batch_length + LENGTH_OVERHEAD
        self.end_offset = Offset(header.base_offset + header.last_offset_delta + 1)

    def mark_last_as_conditional(self, conditions: AppendConditions, *, origin_seq: int | None) -> None:
        """Record that the last batch is a conditional append."""
        header = self.headers[-1]
        size = header.size_bytes
        self.conditional_adds.append(
            AddRange(header.base_offset, header.last_offset, self.end_position - size, size, conditions, origin_seq)
        )

    def absorb(self, following: WriteGroup) -> bool:
        """Extend a committed group by the next committed one. Return False if that is in another segment."""
        if following.segment is not self.segment:
            return False
        self.end_offset, self.end_position = following.end_offset, following.end_position
        self.first_undecided_offset = following.first_undecided_offset
        self.conditional_adds.extend(following.conditional_adds)
        return True

    def adds(self) -> list[AddRange]:
        """Return the group's ranges in order: the conditional appends and the ranges between them."""
        ranges: list[AddRange] = []
        offset: int = self.base_offset
        position = self.position
        for own in self.conditional_adds:
            if own.offset_start > offset:
                ranges.append(AddRange(offset, own.offset_start - 1, position, own.position - position))
            ranges.append(own)
            offset, position = own.offset_end + 1, own.position + own.size
        if self.end_offset > offset:
            ranges.append(AddRange(offset, self.end_offset - 1, position, self.end_position - position))
        return ranges

    def segment_write(self) -> SegmentWrite:
        """Return the write for a round. Small batches are joined, because each buffer costs several checksum calls."""
        if len(self.buffers) > 1 and self.end_position - self.position <= JOINED_BYTES_MAX:
            self.buffers = [b"".join(self.buffers)]
        return SegmentWrite(self.segment.path, self.position, self.buffers, self.is_new_segment)

    def data_crc(self, crc: int = 0) -> int:
        """Return the CRC-32C of the group's data, continuing from `crc`."""
        for buffer in self.buffers:
            crc = crc32c(buffer, crc)
        return crc
