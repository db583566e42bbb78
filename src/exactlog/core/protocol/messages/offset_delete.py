"""OffsetDelete (key 47): deletes a group's committed offsets (KIP-496)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int16, Int32, String


class OffsetDeleteRequestPartition(Structure):
    partition_index: Int32 = 0


class OffsetDeleteRequestTopic(Structure):
    name: String = ""
    partitions: tuple[OffsetDeleteRequestPartition, ...] = ()


class OffsetDeleteRequest(Message):
    api_key = 47
    versions = "0"
    flexible = "none"

    group_id: String = ""
    topics: tuple[OffsetDeleteRequestTopic, ...] = ()


class OffsetDeleteResponsePartition(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0


class OffsetDeleteResponseTopic(Structure):
    name: String = ""
    partitions: tuple[OffsetDeleteResponsePartition, ...] = ()


class OffsetDeleteResponse(Message):
    api_key = 47
    versions = "0"
    flexible = "none"

    error_code: Int16 = 0
    throttle_time_ms: Int32 = 0
    topics: tuple[OffsetDeleteResponseTopic, ...] = ()
