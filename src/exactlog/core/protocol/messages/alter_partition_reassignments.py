"""AlterPartitionReassignments (key 45, KIP-455).

- v1: can forbid a change of the replication factor (KIP-860).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, String


class ReassignablePartition(Structure):
    """None cancels the partition's reassignment."""

    partition_index: Int32 = 0
    replicas: tuple[Int32, ...] | None = None


class ReassignableTopic(Structure):
    name: String = ""
    partitions: tuple[ReassignablePartition, ...] = ()


class AlterPartitionReassignmentsRequest(Message):
    api_key = 45
    versions = "0-1"
    flexible = "0+"

    timeout_ms: Int32 = 60_000
    allow_replication_factor_change: Annotated[Bool, Field("1+")] = True
    topics: tuple[ReassignableTopic, ...] = ()


class ReassignablePartitionResponse(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""


class ReassignableTopicResponse(Structure):
    name: String = ""
    partitions: tuple[ReassignablePartitionResponse, ...] = ()


class AlterPartitionReassignmentsResponse(Message):
    api_key = 45
    versions = "0-1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    allow_replication_factor_change: Annotated[Bool, Field("1+", ignorable=True)] = True
    error_code: Int16 = 0
    error_message: String | None = ""
    responses: tuple[ReassignableTopicResponse, ...] = ()
