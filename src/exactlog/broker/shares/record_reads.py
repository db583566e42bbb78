"""Decodes a partition's records in the background, without stalling the event loop."""

from collections.abc import Callable
from typing import Final

from exactlog.broker.handling.share_reads import read_for_share
from exactlog.broker.state.long_work import LongWork
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, iter_headers
from exactlog.core.record.record_format import Record, decompress_in_steps
from exactlog.core.record.record_scan import RecordCursor, build_records
from exactlog.storage.fs.cached_reads import when_cached
from exactlog.storage.partition.partition_log import PartitionLog

CHUNK_BYTES = 512 * 1024
"""A read ends with the batch or the returned record that reaches this size."""
_RECORDS_PER_TURN: Final = 500


async def read_chunk(
    log: PartitionLog, offsets: range, is_wanted: Callable[[Record], bool], long_work: LongWork
) -> tuple[list[Record], int]:
    """Return the wanted records at the start of a range, and the offset at which to continue.

    Raises:
        KafkaError, DecodeError: the log is corrupt or unreadable.
    """

    def read() -> Buffer:
        present = range(max(offsets.start, log.log_start_offset), min(offsets.stop, log.high_watermark))
        if not present:
            return b""
        return read_for_share(log.committed, present, bytes_max=CHUNK_BYTES, is_first=True, skips_aborted=False).content

    return await long_work.run(_decode(await when_cached(read), offsets, is_wanted))


def _decode(content: Buffer, offsets: range, is_wanted: Callable[[Record], bool]) -> Steps[tuple[list[Record], int]]:
    found = []
    size_bytes = 0
    end = offsets.stop
    for position, header in iter_headers(content):
        end = header.next_offset
        if header.is_control or not header.record_count:
            continue
        stored = memoryview(content)[position + BATCH_OVERHEAD : position + header.size_bytes]
        plain = yield from decompress_in_steps(header.compression, stored)
        cursor = RecordCursor(plain, 0, header.record_count)
        for record in build_records(cursor, header.base_offset, header.base_timestamp, None, Record):
            if record.offset in offsets and is_wanted(record):
                found.append(record)
                size_bytes += cursor.position - cursor.start
            if size_bytes >= CHUNK_BYTES or record.offset + 1 >= offsets.stop:
                return found, record.offset + 1
            if cursor.index % _RECORDS_PER_TURN == 0:
                yield None
    return found, end
