"""ConsumerGroupHeartbeat (key 68, KIP-848).

- v1: regex subscriptions, and the client generates its member id (KIP-1082).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class HeartbeatTopicPartitions(Structure):
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[Int32, ...] = ()


class ConsumerGroupHeartbeatRequest(Message):
    """A null field, or a rebalance timeout of -1, is unchanged since the previous heartbeat."""

    api_key = 68
    versions = "0-1"
    flexible = "0+"

    group_id: String = ""
    member_id: String = ""
    member_epoch: Int32 = 0
    instance_id: String | None = None
    rack_id: String | None = None
    rebalance_timeout_ms: Int32 = -1
    subscribed_topic_names: tuple[String, ...] | None = None
    subscribed_topic_regex: Annotated[String | None, Field("1+")] = None
    server_assignor: String | None = None
    topic_partitions: tuple[HeartbeatTopicPartitions, ...] | None = None


class HeartbeatAssignment(Structure):
    topic_partitions: tuple[HeartbeatTopicPartitions, ...] = ()


class ConsumerGroupHeartbeatResponse(Message):
    api_key = 68
    versions = "0-1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: HeartbeatAssignment | None = None
