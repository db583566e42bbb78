"""DeleteShareGroupOffsets (key 92, KIP-932)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class RequestTopic(Structure):
    topic_name: String = ""


class DeleteShareGroupOffsetsRequest(Message):
    api_key = 92
    versions = "0"
    flexible = "0+"

    group_id: String = ""
    topics: tuple[RequestTopic, ...] = ()


class ResponseTopic(Structure):
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    error_code: Int16 = 0
    error_message: String | None = None


class DeleteShareGroupOffsetsResponse(Message):
    api_key = 92
    versions = "0"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: tuple[ResponseTopic, ...] = ()
