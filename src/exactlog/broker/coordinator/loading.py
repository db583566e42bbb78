"""Rebuilds a shard's state by reading its partition from the newest rewrite of the live records.

All committed records are read, including those of open transactions, which stay pending until their marker.
"""

from asyncio.tasks import sleep
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from exactlog.broker.coordinator.machine import Machine
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_format import BatchHeader, crc_is_valid, iter_headers
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import decode_records
from exactlog.core.record.rewrite_header_format import REWRITE_HEADER, CompletedRewrite, decode_rewrite
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.waiters import await_callback

_READ_BYTES: Final = 128 * 1024  # about 2,000 offsets, which take 30 ms
_SEARCH_OFFSETS = 4_000
_HEADER_NAME: Final = REWRITE_HEADER.encode()


class LoadedLog(NamedTuple):
    """The bytes that a load replayed, and those of the live records at the newest rewrite."""

    size_bytes: int
    live_bytes: int


class _Read(NamedTuple):
    """Whole batches, and the position and header of each."""

    content: Buffer
    batches: list[tuple[int, BatchHeader]]


async def load_shard(partition: PartitionLog, machine: Machine, *, is_wanted: Callable[[], bool]) -> LoadedLog:
    """Restore a state machine from its partition, yielding to the event loop after each read.

    It first waits for in-flight writes, because a runner that has just resigned may have left some.

    Raises:
        DecodeError: a batch is corrupt, or a record matches no known schema.
        OSError: the partition cannot be read.
    """
    await await_callback(partition.when_committed)
    rewrite = await _find_newest_rewrite(partition)
    start_offset = max(rewrite.kept_from, partition.log_start_offset)
    size_bytes = 0
    for content, batches in _read(partition, start_offset, partition.high_watermark):
        if not is_wanted():
            break
        for position, header in batches:
            _restore(machine, content, position, header, from_offset=start_offset)
        size_bytes += len(content)
        await sleep(0)
    return LoadedLog(size_bytes, rewrite.live_bytes)


async def _find_newest_rewrite(partition: PartitionLog) -> CompletedRewrite:
    """Search the log backwards. Its start is no substitute, because it moves late, or not at all after a crash."""
    end_offset: int = partition.high_watermark
    while end_offset > partition.log_start_offset:
        start_offset = max(end_offset - _SEARCH_OFFSETS, partition.log_start_offset)
        found: list[CompletedRewrite] = []
        for read in _read(partition, start_offset, end_offset):
            found += _rewrites_in(read)
            await sleep(0)
        if found:
            return found[-1]
        end_offset = start_offset
    return CompletedRewrite(kept_from=0, live_bytes=0)


def _rewrites_in(read: _Read) -> Iterator[CompletedRewrite]:
    content = bytes(read.content)
    for position, header in read.batches:
        # The search only saves decoding, because a client can put the same text into a key or value.
        if content.find(_HEADER_NAME, position, position + header.size_bytes) >= 0:
            *_, last = decode_records(content, position, header=header)
            if (rewrite := decode_rewrite(dict(last.headers).get(REWRITE_HEADER))) is not None:
                yield rewrite


def _read(partition: PartitionLog, offset: int, end_offset: int) -> Iterator[_Read]:
    """Read and check the batches of a range of offsets. The last read may go beyond its end."""
    while offset < end_offset:
        content = partition.committed.read(
            offset, end_offset=partition.high_watermark, bytes_max=_READ_BYTES, at_least_one_batch=True
        )
        batches = list(iter_headers(content))
        for position, header in batches:
            if not crc_is_valid(content, position):
                raise DecodeError(f"the batch at offset {header.base_offset} is corrupt; run `exactlog log verify`")
        if not batches or batches[-1][1].last_offset < offset:
            raise DecodeError(f"{partition.topic_partition}: no batch at offset {offset}, which is before the end")
        yield _Read(content, batches)
        offset = batches[-1][1].last_offset + 1


def _restore(machine: Machine, batches: Buffer, position: int, header: BatchHeader, *, from_offset: int) -> None:
    producer_id = header.producer_id if header.is_transactional else None
    for record in decode_records(batches, position, header=header):
        if record.offset < from_offset:
            continue
        if header.is_control:
            marker = decode_marker(record)
            if marker is not None:
                machine.restore_marker(header.producer_id, is_commit=marker.is_commit)
        elif record.key is not None:
            machine.restore(record.key, record.value, producer_id=producer_id)
