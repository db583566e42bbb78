"""Cuts a range of offsets out of a batch, for a response.

A slice looks like a batch whose first records compaction has removed: it keeps the base offset and the base timestamp,
so the records are copied verbatim. It is not compressed.
"""

from array import array
from bisect import bisect_left
from typing import Final

from msgspec import Struct

from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader
from exactlog.core.record.batch_rewriting import KeptRecords, sliced_batch
from exactlog.core.record.record_format import decompress_in_steps
from exactlog.core.record.record_scan import RecordCursor

_RECORDS_PER_STEP: Final = 2_000


class RecordIndex(Struct, frozen=True):
    """The positions of a batch's records.

    Attributes:
        positions: the start of each record, and then the end of the last.
        decompressed: the records. It is empty if the batch is not compressed, and so has them itself.
    """

    header: BatchHeader
    offset_deltas: array[int]
    positions: array[int]
    decompressed: bytes

    @property
    def size_bytes(self) -> int:
        return len(self.decompressed) + 2 * len(self.positions) * self.positions.itemsize

    def slice(self, batch: Buffer, offsets: range) -> bytes:
        """Build a batch with the records at these offsets.

        If compaction has removed the last of them, the slice also has the next record, or else the previous one. So it
        is never empty, and a client sees the gap as it would in the whole batch.
        """
        header, count = self.header, self.header.record_count
        first = min(bisect_left(self.offset_deltas, offsets.start - header.base_offset), count - 1)
        end = min(bisect_left(self.offset_deltas, offsets[-1] - header.base_offset) + 1, count)
        records = self.decompressed or memoryview(batch)[BATCH_OVERHEAD:]
        kept = KeptRecords(bytes(records[self.positions[first] : self.positions[end]]), end - first)
        last_delta = header.last_offset_delta if end == count else self.offset_deltas[end - 1]
        return sliced_batch(header, kept, last_offset_delta=last_delta)


def index_records(batch: Buffer, header: BatchHeader) -> Steps[RecordIndex]:
    """Decode a batch that has records. Raises `DecodeError`."""
    records = yield from decompress_in_steps(header.compression, memoryview(batch)[BATCH_OVERHEAD:])
    cursor = RecordCursor(records, 0, header.record_count)
    offset_deltas, positions = array("i"), array("i", [0])
    while cursor.advance():
        offset_deltas.append(cursor.offset_delta)
        positions.append(cursor.position)
        if len(positions) % _RECORDS_PER_STEP == 0:
            yield None
    return RecordIndex(header, offset_deltas, positions, b"" if header.compression is Compression.NONE else records)
