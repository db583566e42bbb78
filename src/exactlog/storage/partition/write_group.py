"""A group: the appends of one partition that go to a round together, contiguous in one segment.

A group is open while appends join it, then closed when a round takes it. The bytes of one or several groups become
visible as one delta version.
"""

import crc32c
from msgspec import Struct

from exactlog.core.deltalog.append_conditions import AppendTerms
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.model.ids import Offset
from exactlog.core.record.batch_format import LENGTH_OVERHEAD, BatchHeader
from exactlog.storage.engines.port import SegmentWrite
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.segments.segment import Segment


class AddRange(Struct, frozen=True, gc=False):
    """A range of a group that is one `add` of its version: all that one origin brought without a gap.

    `terms` and `origin_seq` belong to an append on terms, which is an add of its own.
    """

    offset_start: int
    offset_end: int
    position: int
    size: int
    terms: AppendTerms | None = None
    origin_seq: int | None = None


class WriteGroup:
    """Batches that follow each other in one segment; offsets and positions are fixed when they join.

    Attributes:
        is_new_segment: whether the segment begins with this group.
        end_position: where the next batch goes, if it joins.
        first_undecided_offset: where the oldest transaction begins that is open at the end of the group; None without
            one. To be set by whoever lets batches join.
    """

    __slots__ = (
        "_conditional_adds",
        "aborted",
        "base_offset",
        "buffers",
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
        """Those of the batches, with their final offsets."""
        self.producers: list[ProducerEntry] = []
        """What the batches made of their producers, in order; those without a producer are left out."""
        self.aborted: list[AbortedTransaction] = []
        """The transactions whose abort markers are among the batches, in their order."""
        self.first_undecided_offset: Offset | None = None
        self._conditional_adds: list[AddRange] = []
        """The appends on terms, in order; what lies between them is the node's."""

    @property
    def size(self) -> int:
        """How many bytes the batches take."""
        return self.end_position - self.position

    @property
    def stable_end_offset(self) -> int:
        """Below it every transaction is decided, as of the group's end."""
        return self.end_offset if self.first_undecided_offset is None else self.first_undecided_offset

    def add(self, header: BatchHeader, batch: Buffer, producer: ProducerEntry | None) -> None:
        """Lets one batch join; its header and bytes carry their final offsets already."""
        self.headers.append(header)
        self.buffers.append(batch)
        if producer is not None:
            self.producers.append(producer)
        self.end_position += header.batch_length + LENGTH_OVERHEAD
        self.end_offset = Offset(header.base_offset + header.last_offset_delta + 1)

    def mark_last_as_conditional(self, terms: AppendTerms, *, origin_seq: int | None) -> None:
        """The batch that joined last was an append on terms: an add of its own."""
        header = self.headers[-1]
        size = header.size_bytes
        self._conditional_adds.append(
            AddRange(header.base_offset, header.last_offset, self.end_position - size, size, terms, origin_seq)
        )

    def adds(self) -> list[AddRange]:
        """All of the group's ranges, in order: those of appends on terms, and what lies between them."""
        ranges: list[AddRange] = []
        offset: int = self.base_offset
        position = self.position
        for own in self._conditional_adds:
            if own.offset_start > offset:
                ranges.append(AddRange(offset, own.offset_start - 1, position, own.position - position))
            ranges.append(own)
            offset, position = own.offset_end + 1, own.position + own.size
        if self.end_offset > offset:
            ranges.append(AddRange(offset, self.end_offset - 1, position, self.end_position - position))
        return ranges

    def segment_write(self) -> SegmentWrite:
        """What a round must write for it."""
        return SegmentWrite(self.segment.path, self.position, self.buffers, self.is_new_segment)

    def data_crc(self, crc: int = 0) -> int:
        """CRC-32C of its bytes, going on from that of the bytes before."""
        for buffer in self.buffers:
            crc = crc32c.crc32c(buffer, crc)
        return crc


Group = WriteGroup
