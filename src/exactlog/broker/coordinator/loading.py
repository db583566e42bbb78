"""Rebuilds a shard's state by reading its partition from the log start.

All committed records are read, including those of open transactions, which stay pending until their marker.
"""

from asyncio.tasks import sleep
from collections.abc import Callable
from typing import Final

from exactlog.broker.coordinator.machine import Machine
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_format import BatchHeader, crc_is_valid, iter_headers
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import decode_records
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.waiters import await_callback

_READ_BYTES: Final = 128 * 1024  # about 2,000 offsets, which take 30 ms


async def load_shard(partition: PartitionLog, machine: Machine, *, is_wanted: Callable[[], bool]) -> int:
    """Restore a state machine from its partition, yielding to the event loop after each read.

    It first waits for in-flight writes, because a runner that has just resigned may have left some.

    Returns:
        The number of bytes read.

    Raises:
        DecodeError: a batch is corrupt, or a record matches no known schema.
        OSError: the partition cannot be read.
    """
    await await_callback(partition.when_committed)
    offset: int = partition.log_start_offset
    end_offset, size_bytes = partition.high_watermark, 0
    while offset < end_offset and is_wanted():
        batches = partition.committed.read(
            offset, end_offset=end_offset, bytes_max=_READ_BYTES, at_least_one_batch=True
        )
        next_offset = offset
        for position, header in iter_headers(batches):
            if not crc_is_valid(batches, position):
                raise DecodeError(f"the batch at offset {header.base_offset} is corrupt; run `exactlog log verify`")
            next_offset = header.last_offset + 1
            _restore(machine, batches, position, header, from_offset=offset)
        if next_offset == offset:
            raise DecodeError(f"{partition.topic_partition}: no batch at offset {offset}, the log ends at {end_offset}")
        size_bytes += len(batches)
        offset = next_offset
        await sleep(0)
    return size_bytes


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
