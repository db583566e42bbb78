"""ShareFetch (key 78, KIP-932).

- v2: a strict record limit (KIP-1206), and the renewal of locks (KIP-1222).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, Int64, Records, String, Uuid
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.share_acknowledge import (
    AcknowledgeTopic,
    LeaderIdAndEpoch,
    NodeEndpoint,
)


class ForgottenTopic(Structure):
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[Int32, ...] = ()


class ShareFetchRequest(Message):
    api_key = 78
    versions = "1-2"
    flexible = "0+"

    group_id: String | None = None
    member_id: String | None = ""
    share_session_epoch: Int32 = 0
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 2**31 - 1
    max_records: Int32 = 0
    batch_size: Int32 = 0
    share_acquire_mode: Annotated[Int8, Field("2+", ignorable=True)] = 0
    is_renew_ack: Annotated[Bool, Field("2+")] = False
    topics: tuple[AcknowledgeTopic, ...] = ()
    forgotten_topics_data: tuple[ForgottenTopic, ...] = ()


class AcquiredRecords(Structure):
    first_offset: Int64 = 0
    last_offset: Int64 = 0
    delivery_count: Int16 = 0


class PartitionData(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acknowledge_error_code: Int16 = 0
    acknowledge_error_message: String | None = None
    current_leader: LeaderIdAndEpoch = LeaderIdAndEpoch()
    records: Records = b""
    acquired_records: tuple[AcquiredRecords, ...] = ()


class ShareFetchableTopicResponse(Structure):
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[PartitionData, ...] = ()


class ShareFetchResponse(Message):
    api_key = 78
    versions = "1-2"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Int32 = 0
    responses: tuple[ShareFetchableTopicResponse, ...] = ()
    node_endpoints: tuple[NodeEndpoint, ...] = ()
