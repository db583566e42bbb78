"""Checks the offsets of fetched batches, and finds where to resume after a corrupt batch."""

import struct
from collections.abc import Iterator

from exactlog.client.ports import DamagedBatchError
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.batch_format import HEADER, BatchHeader, iter_headers

PositionedHeader = tuple[int, BatchHeader]


def located_headers(
    records: Buffer,
    *,
    topic_partition: TopicPartition,
    from_offset: Offset,
    end: Offset | None,
    is_end_newer: bool = True,
) -> Iterator[PositionedHeader]:
    """Yield the byte position and header of each whole batch in a response.

    The checksum covers neither a batch's offset nor its length. They are checked against two rules instead: the first
    batch ends after the fetch offset, and offsets increase.

    Args:
        records: the fetched bytes. The last batch may be truncated.
        topic_partition: the partition, for error messages.
        from_offset: the fetch offset.
        end: the high watermark, or None if unknown.
        is_end_newer: whether the first batch is known to be older than `end`, so that it is corrupt if it reaches past
            `end`. Kafka reads its high watermark before the log, so a newer batch can do that legitimately. The
            iteration stops before such a batch.

    Raises:
        DamagedBatchError: a batch is malformed or has impossible offsets, or the data holds no whole batch.
    """
    headers = _headers_until_damage(records)
    next_offset, is_first, position = int(from_offset), True, 0
    found = next(headers)
    while isinstance(found, tuple):
        position, header = found
        following = next(headers)
        reaches = header.next_offset > next_offset if is_first else header.base_offset >= next_offset
        overlaps = (
            header.base_offset > next_offset
            and isinstance(following, tuple)
            and following[1].base_offset < header.next_offset
        )
        is_beyond = end is not None and header.next_offset > end
        is_possible = reaches and not overlaps and header.base_offset >= 0 and header.last_offset_delta >= 0
        if is_possible and is_beyond and not (is_first and is_end_newer):
            return
        if is_beyond or not is_possible:
            raise _damaged(
                f"{topic_partition}: the batch at offset {next_offset} claims the impossible offset range "
                f"{header.base_offset} to {header.last_offset}",
                records,
                position,
                begin=next_offset,
            )
        yield found
        next_offset, is_first, found, position = header.next_offset, False, following, position + header.size_bytes
    if found is not None:
        raise _damaged(
            f"{topic_partition}: the batch at offset {next_offset}: {found}", records, position, begin=next_offset
        ) from found
    if is_first and len(records):
        message = f"{topic_partition}: the {len(records)} bytes fetched from offset {from_offset} hold no whole batch"
        raise _damaged(message, records, 0, begin=next_offset)


def offset_after(records: Buffer, position: int, *, begin: int) -> int:
    """Estimate the first offset after a corrupt batch, from its header and from the next batch's header.

    Args:
        records: the fetched bytes.
        position: the byte position of the corrupt batch.
        begin: the first requested offset in that batch. The result is greater.
    """
    size_bytes, count = _claims(records, position)
    claimed = None if count is None else begin + count
    following = _offset_at(records, position + size_bytes)
    if following is not None and begin < following and (claimed is None or following <= claimed):
        return following
    return begin + 1 if claimed is None else claimed


def _headers_until_damage(records: Buffer) -> Iterator[PositionedHeader | DecodeError | None]:
    """Yield each header, and finally the error that stopped the scan, or None."""
    try:
        yield from iter_headers(records, may_be_cut=True)
    except DecodeError as error:
        yield error
    else:
        yield None


def _damaged(message: str, records: Buffer, position: int, *, begin: int) -> DamagedBatchError:
    return DamagedBatchError(message, offset=begin, next_offset=offset_after(records, position, begin=begin))


def _claims(records: Buffer, position: int) -> tuple[int, int | None]:
    """Return a corrupt batch's declared size, and its record count if two header fields agree on it."""
    try:
        header = BatchHeader(*HEADER.unpack_from(records, position))
    except struct.error:
        return 0, None
    count = header.last_offset_delta + 1
    return header.size_bytes, count if count == header.record_count and count > 0 else None


def _offset_at(records: Buffer, position: int) -> int | None:
    if not 0 < position < len(records):
        return None
    try:
        found = next(iter_headers(memoryview(records)[position:], may_be_cut=True), None)
    except DecodeError:
        return None
    return None if found is None else found[1].base_offset
