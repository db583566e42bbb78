"""DeleteTopics (key 20).

- v2, v3: change errors and throttling only.
- v5: error messages, and THROTTLING_QUOTA_EXCEEDED (KIP-599).
- v6: topics are identified by name or id (KIP-516).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class DeleteTopicState(Structure):
    name: String | None = None
    topic_id: Uuid = ZERO_UUID


class DeleteTopicsRequest(Message):
    api_key = 20
    versions = "0-6"
    flexible = "4+"

    topics: Annotated[tuple[DeleteTopicState, ...], Field("6+")] = ()
    topic_names: Annotated[tuple[String, ...], Field("0-5", ignorable=True)] = ()
    timeout_ms: Int32 = 0


class DeletableTopicResult(Structure):
    name: Annotated[String | None, Field(nullable="6+")] = ""
    topic_id: Annotated[Uuid, Field("6+", ignorable=True)] = ZERO_UUID
    error_code: Int16 = 0
    error_message: Annotated[String | None, Field("5+", ignorable=True)] = None


class DeleteTopicsResponse(Message):
    api_key = 20
    versions = "0-6"
    flexible = "4+"

    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    responses: tuple[DeletableTopicResult, ...] = ()
