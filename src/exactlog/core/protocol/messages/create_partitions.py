"""CreatePartitions (key 37): increases the partition count of topics.

- v1: changes throttling only.
- v3: THROTTLING_QUOTA_EXCEEDED (KIP-599).
"""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Int16, Int32, String


class CreatePartitionsAssignment(Structure):
    broker_ids: tuple[Int32, ...] = ()


class CreatePartitionsTopic(Structure):
    """`count` is the new total number of partitions."""

    name: String = ""
    count: Int32 = 0
    assignments: tuple[CreatePartitionsAssignment, ...] | None = ()


class CreatePartitionsRequest(Message):
    api_key = 37
    versions = "0-3"
    flexible = "2+"

    topics: tuple[CreatePartitionsTopic, ...] = ()
    timeout_ms: Int32 = 0
    validate_only: Bool = False


class CreatePartitionsTopicResult(Structure):
    name: String = ""
    error_code: Int16 = 0
    error_message: String | None = None


class CreatePartitionsResponse(Message):
    api_key = 37
    versions = "0-3"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    results: tuple[CreatePartitionsTopicResult, ...] = ()
