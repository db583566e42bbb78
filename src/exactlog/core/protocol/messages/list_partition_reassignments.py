"""ListPartitionReassignments (key 46, KIP-455)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int16, Int32, String


class ListPartitionReassignmentsTopic(Structure):
    name: String = ""
    partition_indexes: tuple[Int32, ...] = ()


class ListPartitionReassignmentsRequest(Message):
    """None selects all partitions."""

    api_key = 46
    versions = "0"
    flexible = "0+"

    timeout_ms: Int32 = 60_000
    topics: tuple[ListPartitionReassignmentsTopic, ...] | None = None


class OngoingPartitionReassignment(Structure):
    partition_index: Int32 = 0
    replicas: tuple[Int32, ...] = ()
    adding_replicas: tuple[Int32, ...] = ()
    removing_replicas: tuple[Int32, ...] = ()


class OngoingTopicReassignment(Structure):
    name: String = ""
    partitions: tuple[OngoingPartitionReassignment, ...] = ()


class ListPartitionReassignmentsResponse(Message):
    api_key = 46
    versions = "0"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
    topics: tuple[OngoingTopicReassignment, ...] = ()
