"""ShareAcknowledge (key 79, KIP-932).

- v2: the renewal of locks (KIP-1222).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class AcknowledgementBatch(Structure):
    first_offset: Int64 = 0
    last_offset: Int64 = 0
    acknowledge_types: tuple[Int8, ...] = ()


class AcknowledgePartition(Structure):
    partition_index: Int32 = 0
    acknowledgement_batches: tuple[AcknowledgementBatch, ...] = ()


class AcknowledgeTopic(Structure):
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[AcknowledgePartition, ...] = ()


class ShareAcknowledgeRequest(Message):
    api_key = 79
    versions = "1-2"
    flexible = "0+"

    group_id: String | None = None
    member_id: String | None = ""
    share_session_epoch: Int32 = 0
    is_renew_ack: Annotated[Bool, Field("2+")] = False
    topics: tuple[AcknowledgeTopic, ...] = ()


class LeaderIdAndEpoch(Structure):
    leader_id: Int32 = 0
    leader_epoch: Int32 = 0


class PartitionData(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    current_leader: LeaderIdAndEpoch = LeaderIdAndEpoch()


class ShareAcknowledgeTopicResponse(Structure):
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[PartitionData, ...] = ()


class NodeEndpoint(Structure):
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


class ShareAcknowledgeResponse(Message):
    api_key = 79
    versions = "1-2"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Annotated[Int32, Field("2+", ignorable=True)] = 0
    responses: tuple[ShareAcknowledgeTopicResponse, ...] = ()
    node_endpoints: tuple[NodeEndpoint, ...] = ()
