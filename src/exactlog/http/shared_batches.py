"""Joins the records of simultaneous requests into one batch, because a Produce request costs far more than a record.

The first request waits for one turn of the event loop, and the requests of that turn add their records to its batch.
Sharing must not change any request's result:

- The broker authorizes a batch as a whole, so only requests with the same `key` share one. The key names the client.
- The broker rejects a whole batch for one bad record. Each request then sends its own records again. That is done only
  after a rejection that precedes the append, because after any other error the records could be stored twice.
- The batch is sent by a task of its own, so a cancelled request takes no other request's response with it.
"""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Final

from exactlog.client.wire.record_distributor import batch_bytes_bound
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.produce import PartitionProduceResponse
from exactlog.core.record.batch_builder import NewRecord

type Produce = Callable[[Sequence[NewRecord]], Awaitable[PartitionProduceResponse]]

SHARED_BYTES_MAX: Final = 64 * 1024
_REJECTED_FOR_ITS_RECORDS: Final = frozenset(
    {ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP, ErrorCode.MESSAGE_TOO_LARGE}
)


class _Batch:
    """The records of one turn, and the future of each request that waits for them."""

    __slots__ = ("records", "size_bytes", "waiters")

    def __init__(self, records: Sequence[NewRecord], size_bytes: int) -> None:
        self.records = list(records)
        self.size_bytes = size_bytes
        self.waiters: list[asyncio.Future[PartitionProduceResponse]] = []

    def new_waiter(self) -> asyncio.Future[PartitionProduceResponse]:
        self.waiters.append(asyncio.get_running_loop().create_future())
        return self.waiters[-1]

    async def send(self, produce: Produce) -> None:
        try:
            response = await produce(self.records)
        except Exception as error:  # noqa: BLE001  each request raises it
            for waiter in self.waiters:
                if not waiter.done():
                    waiter.set_exception(error)
        else:
            for waiter in self.waiters:
                if not waiter.done():
                    waiter.set_result(response)
        finally:
            for waiter in self.waiters:
                waiter.cancel()  # it still waits only if this task was cancelled


class SharedBatches:
    """The batches that still accept records."""

    def __init__(self) -> None:
        self._open: dict[Hashable, _Batch] = {}

    async def append(
        self, key: Hashable, records: Sequence[NewRecord], produce: Produce
    ) -> tuple[PartitionProduceResponse, int]:
        """Send the records, and return the response to their batch and the number of records before them in it."""
        size_bytes = batch_bytes_bound(records)
        batch, index = self._open.get(key), 0
        if size_bytes > SHARED_BYTES_MAX // 2:
            return await produce(records), 0
        if batch is not None and batch.size_bytes + size_bytes <= SHARED_BYTES_MAX:
            index = len(batch.records)
            batch.records += records
            batch.size_bytes += size_bytes
        else:
            batch = self._open[key] = _Batch(records, size_bytes)
            try:
                await sleep(0)
            finally:
                if self._open.get(key) is batch:
                    del self._open[key]
                if batch.waiters:
                    _ = start_task(batch.send(produce))
            if not batch.waiters:  # a task would slow a lone request
                return await produce(records), 0
        response = await batch.new_waiter()
        if response.error_code in _REJECTED_FOR_ITS_RECORDS:
            return await produce(records), 0
        return response, index
