"""ElectLeaders (key 43, KIP-183).

- v1: the election type (0 is preferred, 1 is unclean) and a top-level error (KIP-460).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, String


class ElectLeadersTopic(Structure):
    topic: String = ""
    partitions: tuple[Int32, ...] = ()


class ElectLeadersRequest(Message):
    """None selects all partitions."""

    api_key = 43
    versions = "0-2"
    flexible = "2+"

    election_type: Annotated[Int8, Field("1+")] = 0
    topic_partitions: tuple[ElectLeadersTopic, ...] | None = ()
    timeout_ms: Int32 = 60_000


class PartitionResult(Structure):
    partition_id: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""


class ReplicaElectionResult(Structure):
    topic: String = ""
    partition_result: tuple[PartitionResult, ...] = ()


class ElectLeadersResponse(Message):
    api_key = 43
    versions = "0-2"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    error_code: Annotated[Int16, Field("1+")] = 0
    replica_election_results: tuple[ReplicaElectionResult, ...] = ()
