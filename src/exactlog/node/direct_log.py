"""Appends to an embedded broker from its own event loop, without a socket or a transaction.

A transaction gives a writer two things: its records are atomic, and a successor fences it. One batch is atomic by
itself. On the broker's loop, the writer can also check its transactional id and append in one step, so no successor
can come between them. A direct append therefore has the same guarantees, with one sync instead of two.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec import Struct

from exactlog.client.produced import ProducerIdentity
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header

if TYPE_CHECKING:
    from exactlog.node.node import Node
    from exactlog.storage.partition.partition_log import PartitionLog


class DirectAppend:
    """An append whose group commit may still be running.

    Attributes:
        offset: the offset of its first record.
    """

    __slots__ = ("_is_committed", "_unknown", "_waiter", "offset")

    def __init__(self, offset: int) -> None:
        self.offset = offset
        self._is_committed: bool | None = None
        self._unknown: str | None = None
        self._waiter: asyncio.Future[None] | None = None

    def finish(self, *, is_committed: bool, unknown: str | None = None) -> None:
        """Record the outcome, or the reason why it cannot be known."""
        self._is_committed, self._unknown = is_committed, unknown
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def wait(self) -> bool:
        """Return whether the records are committed. If not, nothing was written. A cancelled wait can be repeated.

        Raises:
            OutcomeUnknownError: the broker or the partition has stopped.
        """
        if self._is_committed is None:
            self._waiter = asyncio.get_running_loop().create_future()
            await self._waiter
        if self._unknown is not None:
            raise OutcomeUnknownError(
                f"the records may or may not be committed: {self._unknown}",
                hint="open the log again, and read it to find out",
                is_final=True,
            )
        return bool(self._is_committed)


class _Run(Struct):
    """The offsets at the end of a partition, from `start` up to `end`, that were all appended directly."""

    partition: "PartitionLog"
    partition_count: int
    start: int
    end: int


class DirectLog:
    """Direct appends to a started node. Where one is not possible, the caller uses a transaction instead."""

    def __init__(self, node: "Node") -> None:
        self._services = node.services
        self._runs: dict[TopicPartition, _Run] = {}
        self._pending: set[DirectAppend] = set()
        self._watching = asyncio.ensure_future(self._watch(node))

    async def _watch(self, node: "Node") -> None:
        """Fail the pending appends when the node stops, because it then notifies no waiter."""
        with suppress(ExactlogError):  # it is in `stop_reason`
            await node.wait_stopped()
        for append in self._pending:
            append.finish(is_committed=False, unknown=node.stop_reason or "the broker has stopped")

    def now_ms(self) -> int:
        """Return the broker's time, for record timestamps."""
        return self._services.clock.now_ms()

    def own_offsets(self, topic_partition: TopicPartition) -> range | None:
        """Return the offsets at the end of a partition that no other writer has touched. The next append follows them.

        Returns None if direct appends are not possible there, for example while a transaction is open.
        """
        run = self._run_of(topic_partition)
        return None if run is None else range(run.start, run.end)

    def disown(self, topic_partition: TopicPartition) -> None:
        """Treat all records so far as another writer's, because the caller has lost track of an append."""
        if (run := self._runs.get(topic_partition)) is not None:
            run.start = run.end

    def append(
        self,
        topic_partition: TopicPartition,
        records: Sequence[NewRecord],
        transactional_id: str,
        producer: ProducerIdentity | None,
    ) -> DirectAppend | None:
        """Append records as one batch, if `producer` still holds its transactional id and has no open transaction.

        Returns None, without writing anything, if a transaction is needed. That also reports any error properly.
        """
        run, services = self._run_of(topic_partition), self._services
        shard = services.transactions.find(transactional_id)
        if run is None or shard is None or producer is None:
            return None
        if not shard.machine.is_idle_under(transactional_id, producer.producer_id, producer.producer_epoch):
            return None
        topic, batch = services.topics.by_name(topic_partition.topic), build_batch(records)
        if topic is None or len(batch) > topic.config.max_message_bytes or topic.config.compression_type != "producer":
            return None
        partition, append = run.partition, DirectAppend(run.end)
        partition.append(decode_header(batch), memoryview(batch), now_ms=services.clock.now_ms())
        if partition.next_offset == run.end:  # it was rejected
            return None
        run.end = partition.next_offset

        def finish(error: ErrorCode) -> None:
            self._pending.discard(append)
            if error is NO_ERROR:
                append.finish(is_committed=True)
            else:
                run.start = run.end = -1  # the offsets will be assigned again
                append.finish(is_committed=False, unknown=partition.failure)

        self._pending.add(append)
        partition.when_committed(finish)
        return append

    def _run_of(self, topic_partition: TopicPartition) -> _Run | None:
        topics = self._services.topics
        topic, partition = topics.by_name(topic_partition.topic), topics.open_partition(*topic_partition)
        if topic is None or partition is None or partition.failure is not None or self._watching.done():
            return None
        run, end = self._runs.get(topic_partition), partition.next_offset
        if run is None:
            run = self._runs[topic_partition] = _Run(partition, topic.partition_count, end, end)
        elif run.end != end:
            run.start = run.end = end
        # A client detects a recreated or enlarged topic from its metadata, so that case is left to it.
        is_same_topic = run.partition is partition and run.partition_count == topic.partition_count
        return run if is_same_topic and partition.last_stable_offset == partition.high_watermark else None
