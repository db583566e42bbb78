"""AlterShareGroupOffsets (key 91, KIP-932)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class RequestPartition(Structure):
    partition_index: Int32 = 0
    start_offset: Int64 = 0


class RequestTopic(Structure):
    topic_name: String = ""
    partitions: tuple[RequestPartition, ...] = ()


class AlterShareGroupOffsetsRequest(Message):
    api_key = 91
    versions = "0"
    flexible = "0+"

    group_id: String = ""
    topics: tuple[RequestTopic, ...] = ()


class ResponsePartition(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None


class ResponseTopic(Structure):
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[ResponsePartition, ...] = ()


class AlterShareGroupOffsetsResponse(Message):
    api_key = 91
    versions = "0"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: tuple[ResponseTopic, ...] = ()
