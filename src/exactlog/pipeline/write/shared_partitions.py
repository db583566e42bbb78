"""Lets several tasks of one transaction write to the same partition.

The tasks share a producer, whose sequence numbers in a partition must be consecutive. So a task requests the next
sequence, sends its batch with it, and tries again if another task was faster. Neither response proves who won:

- The broker acknowledges a batch that has the sequences of another task's batch, because it looks like a retry.
- It rejects a real retry once five later batches have replaced the original in its producer state.

The task therefore reads the stored batch back. Two tasks can have identical rows, so each marks its batches with a tag
that consumers do not see (`build_batch_of_rows`). Only the driver's check of all reports rules out a loss or a surplus.
"""

import asyncio
import random
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Final

from msgspec.structs import replace

from exactlog.client.transactions import ActiveProducer, SequenceConflictError, SharedTransaction
from exactlog.client.wire.fetched_batches import FetchedBatch
from exactlog.core.codec.compression import decompress
from exactlog.core.model.errors import UnavailableError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.sequences import sequence_after
from exactlog.core.record.batch_format import BATCH_OVERHEAD, decode_header, replace_header
from exactlog.core.record.record_format import Record, decode_records
from exactlog.core.record.record_scan import RecordCursor
from exactlog.pipeline.write.client_thread import ClientThread
from exactlog.pipeline.write.sink_transaction import producer_state

_DOUBLINGS_MAX: Final = 5
_PAUSE_S_MAX: Final = 1.0


class SharedPartitions:
    """One task's appends. They run in the client's thread, one at a time for each partition."""

    def __init__(self, thread: ClientThread, shared: SharedTransaction) -> None:
        self._thread = thread
        self._shared = shared
        self._deadline_s = thread.settings.deadline_ms / 1000
        self._last_offsets: dict[TopicPartition, Offset] = {}

    async def append(self, name: TopicPartition, batch: bytearray) -> Offset:
        """Append a batch once, whatever sequence it was built with, and return its offset."""
        offset = self._last_offsets[name] = await self._compete(name, batch)
        return offset

    async def _compete(self, name: TopicPartition, batch: bytearray) -> Offset:
        """Send until the batch is stored. Each lost attempt is another task's progress, so there is no limit."""
        sent: int | None = None  # the sequence of the last attempt
        may_be_stored = False
        losses = 0
        moved_at = time.monotonic()
        while True:
            began_at = time.monotonic()
            state = await producer_state(self._thread.client, name, self._shared)
            sequence = 0 if state is None or state.last_sequence is None else sequence_after(state.last_sequence)
            if sequence != sent:
                if may_be_stored and (found := await self._search(name, batch, state)) is not None:
                    return found
                _set_sequence(batch, sequence)
                sent, may_be_stored, moved_at = sequence, False, began_at
            elif began_at - moved_at > self._deadline_s:
                raise UnavailableError(f"{name} reports {sequence} as the next sequence, but does not accept it")
            try:
                # A rejected sequence fails its part of the transaction, so each attempt has its own.
                offset = await self._thread.client.join_transaction(self._shared).send_batch(name, batch)
            except SequenceConflictError as conflict:
                may_be_stored |= conflict.was_resent
            else:
                if offset is not None and await self._is_stored_at(name, offset, batch):
                    return offset
                may_be_stored = offset is None
            losses += 1
            pause_s = (time.monotonic() - began_at) * 2 ** min(losses, _DOUBLINGS_MAX)
            await asyncio.sleep(random.uniform(0, min(pause_s, _PAUSE_S_MAX)))  # noqa: S311  not for security

    async def _is_stored_at(self, name: TopicPartition, offset: Offset, batch: bytearray) -> bool:
        async with aclosing(self._stored_from(name, offset)) as batches:
            return is_same_batch(await anext(batches), batch)

    async def _search(self, name: TopicPartition, batch: bytearray, state: ActiveProducer | None) -> Offset | None:
        """Return the offset of a batch whose response was lost, or None if another batch has its sequence."""
        if state is None or state.txn_start_offset is None:  # The transaction has ended, which the next send reports.
            return None
        own = decode_header(batch)
        async with aclosing(self._stored_from(name, self._last_offsets.get(name, state.txn_start_offset))) as batches:
            async for stored in batches:
                header = stored.header
                if (header.producer_id, header.base_sequence) == (own.producer_id, own.base_sequence):
                    return header.base_offset if is_same_batch(stored, batch) else None
                if header.producer_id == own.producer_id and header.last_sequence == state.last_sequence:
                    break
        return None

    async def _stored_from(self, name: TopicPartition, offset: Offset) -> AsyncGenerator[FetchedBatch, None]:
        """Yield the batches from an offset on, and wait for those that are not yet replicated."""
        reading = self._thread.uncommitted_reader({name: offset}, ends={}, include_control=False)
        usual_bytes = reading.partition_bytes_max
        reading.partition_bytes_max = 1  # The first batch is returned whole (KIP-74), and usually suffices.
        moved_at = time.monotonic()
        while time.monotonic() - moved_at < self._deadline_s:
            for fetched in (await reading.fetch_round()).values():
                for stored in reading.batches(name, fetched):
                    yield stored
                    moved_at = time.monotonic()
            reading.partition_bytes_max = usual_bytes
        raise UnavailableError(f"{name} does not return the written records at offset {reading.positions[name]}")


def _set_sequence(batch: bytearray, sequence: int) -> None:
    header = replace(decode_header(batch), base_sequence=sequence)
    replace_header(batch, header, attributes=header.attributes, max_timestamp=header.max_timestamp)


def is_same_batch(stored: FetchedBatch, batch: bytearray) -> bool:
    """Return whether a stored batch is this one. The topic's timestamp type or codec may have changed its checksum."""
    header, own = stored.header, decode_header(batch)
    if header.crc == own.crc:
        return True
    content = stored.decompressed()
    first = RecordCursor(content, 0, header.record_count)
    if first.advance() and first.timestamp_delta:  # This delta is the tag.
        own_content = decompress(own.compression, memoryview(batch)[BATCH_OVERHEAD:])
        return (header.base_timestamp, content) == (own.base_timestamp, own_content)

    # Apache Kafka encodes the records again when it recompresses them, which removes the tag.
    def fields(records: Iterable[Record]) -> list[object]:
        return [
            (each.key, each.value, each.headers, header.is_log_append_time or each.timestamp_ms) for each in records
        ]

    return fields(stored.records()) == fields(decode_records(batch))
