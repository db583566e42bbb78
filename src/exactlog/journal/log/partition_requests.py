"""The writes and the read barriers of one partition, whose requests concurrent commands share.

A batch above the topic's size limit is not sent at all. If the broker's rejection were lost, the rejection of the retry
would prove nothing, because the limit could have been lowered after the first attempt was appended. Every caller of
that request would then get an unknown outcome.
"""

import math
from collections.abc import Sequence
from typing import Final

from exactlog.client.ports import LATEST, Client
from exactlog.client.produced import ProducedRecord
from exactlog.client.transactions import CAUSED_BY_ONE_RECORD
from exactlog.client.wire.record_distributor import batch_bytes_bound
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.journal.log.shared_requests import Call, SharedRequests

GROUP_RECORDS_MAX: Final = 64
GROUP_BYTES_MAX: Final = 256 << 10
"""Groups are small, because a reader of one unreplicated action fetches its whole batch."""


class PartitionRequests:
    """Records that arrive during one Produce request share the next one, and so they share a sync."""

    def __init__(self, client: Client, topic_partition: TopicPartition) -> None:
        self._client = client
        self._topic_partition = topic_partition
        self._writes = SharedRequests(
            self._produce, is_ordered=True, deadline_s=client.deadline_s, weight_max=GROUP_BYTES_MAX
        )
        self._ends = SharedRequests(self._list_end, is_ordered=False, deadline_s=client.deadline_s)

    async def write(self, record: NewRecord, *, batch_bytes_max: int | None) -> ProducedRecord:
        """Write a record, within the topic's limit if that is known. Raises the errors of `Client.produce`."""
        weight = batch_bytes_bound([record])
        if batch_bytes_max is not None:
            if weight > batch_bytes_max and (size_bytes := len(build_batch([record]))) > batch_bytes_max:
                raise KafkaError(
                    ErrorCode.MESSAGE_TOO_LARGE,
                    f"produce to {self._topic_partition}: MESSAGE_TOO_LARGE (the batch has {size_bytes} bytes, which "
                    f"exceeds max.message.bytes ({batch_bytes_max}))",
                    hint="append fewer or smaller events, or raise the topic's max.message.bytes",
                )
            weight *= math.ceil(GROUP_BYTES_MAX / batch_bytes_max)  # so that a full group also fits a lower limit
        return await self._writes.call(record, weight=max(weight, GROUP_BYTES_MAX // GROUP_RECORDS_MAX))

    async def end(self) -> int:
        """Return the high watermark."""
        return await self._ends.call(None)

    async def _produce(self, calls: Sequence[Call[NewRecord, ProducedRecord]]) -> None:
        try:
            await self._produce_together(calls)
        except KafkaError as error:
            if error.error_code not in CAUSED_BY_ONE_RECORD:
                raise
            for call in calls:
                if len(calls) == 1:
                    call.finish(error)
                elif not call.outcome.done():
                    await self._produce([call])  # so that only the rejected record fails

    async def _produce_together(self, calls: Sequence[Call[NewRecord, ProducedRecord]]) -> None:
        """The client may split the records into batches, so some can be written before an error."""
        topic, partition = self._topic_partition
        records = [call.item for call in calls]
        produced: dict[int, ProducedRecord] = {}
        try:
            results = await self._client.produce(topic, records, partition=partition, acknowledged=produced)
            produced = dict(enumerate(results))
        finally:
            for index, result in produced.items():
                calls[index].finish(result)

    async def _list_end(self, calls: Sequence[Call[None, int]]) -> None:
        listed = await self._client.list_offsets({self._topic_partition: LATEST})
        for call in calls:
            call.finish(int(listed[self._topic_partition].offset or 0))
