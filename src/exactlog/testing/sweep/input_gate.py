"""Withholds the later records of a worker's input, by cutting them out of Fetch responses.

The responses keep their true end offsets, so to the worker it looks like a broker that throttles it.
"""

from collections.abc import Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.faults.response_faults import EXEMPT_CLIENT_ID, Call
from exactlog.broker.request_context import ResponseSlot
from exactlog.core.codec.message_codec import decode
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.steps import run_steps
from exactlog.core.protocol.messages.fetch import FetchableTopicResponse, FetchRequest, FetchResponse, PartitionData
from exactlog.core.record.batch_format import iter_headers
from exactlog.core.record.batch_slicing import index_records


class InputGate(Struct):
    """Until it is opened, the partitions in `ends` have records only below those offsets."""

    ends: Mapping[TopicPartition, int]
    is_open: bool = False

    def intercept(self, call: Call, slot: ResponseSlot) -> ResponseSlot:
        if self.is_open or not isinstance(call.request, FetchRequest) or call.header.client_id == EXEMPT_CLIENT_ID:
            return slot
        return _GatedResponse(self, call, call.request, slot)


class _GatedResponse(Struct):
    gate: InputGate
    call: Call
    request: FetchRequest
    slot: ResponseSlot

    def skip(self) -> None:
        self.slot.skip()

    def send(self, parts: Sequence[Buffer]) -> None:
        form, encoded = self.call.form, b"".join(parts)
        response = decode(FetchResponse, self.call.header.api_version, encoded, form.header.size)
        topics = tuple(
            replace(topic, partitions=tuple(self._cut(topic, each) for each in topic.partitions))
            for topic in response.responses
        )
        self.slot.send([encoded[: form.header.size], *form.encode(replace(response, responses=topics))])

    def _cut(self, topic: FetchableTopicResponse, data: PartitionData) -> PartitionData:
        by_id = self.call.broker.topics.by_id(topic.topic_id)
        name = topic.topic if by_id is None else by_id.name
        end = self.gate.ends.get(TopicPartition(name, data.partition_index))
        if end is None or not data.records:
            return data
        starts_below_end = any(
            each.partition == data.partition_index and each.fetch_offset < end
            for requested in self.request.topics
            if (requested.topic, requested.topic_id) == (topic.topic, topic.topic_id)
            for each in requested.partitions
        )
        return replace(data, records=_records_below(data.records, end) if starts_below_end else b"")


def _records_below(batches: Buffer, end: int) -> bytes:
    kept: list[Buffer] = []
    for position, header in iter_headers(batches):
        batch = batches[position : position + header.size_bytes]
        if header.next_offset <= end:
            kept.append(batch)
        elif header.base_offset < end:
            kept.append(run_steps(index_records(batch, header)).slice(batch, range(header.base_offset, end)))
    return b"".join(kept)
