"""ShareGroupHeartbeat (key 76, KIP-932)."""

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Int16, Int32, String
from exactlog.core.protocol.messages.consumer_group_heartbeat import HeartbeatAssignment


class ShareGroupHeartbeatRequest(Message):
    api_key = 76
    versions = "1"
    flexible = "0+"

    group_id: String = ""
    member_id: String = ""
    member_epoch: Int32 = 0
    rack_id: String | None = None
    subscribed_topic_names: tuple[String, ...] | None = None


class ShareGroupHeartbeatResponse(Message):
    api_key = 76
    versions = "1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: HeartbeatAssignment | None = None
