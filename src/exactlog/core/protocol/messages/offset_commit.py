"""OffsetCommit (key 8).

- v1: member id, generation and a timestamp per offset.
- v2: one retention time replaces the timestamps.
- v4: changes throttling only.
- v5: removes the retention time.
- v6: leader epochs (KIP-320).
- v7: group instance id (KIP-345).
- v9: member epochs (KIP-848).
- v10: topic ids replace names (KIP-848).
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID

DELAY_REPORT_PARTITION: Final = 2_000_000_001
"""No topic has this partition. An offset for it reports a processor's delay (docs/formats/delay_report.md)."""
SCHEDULED_RUN: Final = "scheduled"
"""The metadata of a delay report from a run that ends when it has caught up."""


class OffsetCommitRequestPartition(Structure):
    """`committed_offset` is the offset of the next record to read."""

    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Annotated[Int32, Field("6+", ignorable=True)] = -1
    commit_timestamp: Annotated[Int64, Field("1")] = -1
    committed_metadata: String | None = ""


class OffsetCommitRequestTopic(Structure):
    name: Annotated[String, Field("0-9", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    partitions: tuple[OffsetCommitRequestPartition, ...] = ()


class OffsetCommitRequest(Message):
    api_key = 8
    versions = "0-10"
    flexible = "8+"

    group_id: String = ""
    generation_id_or_member_epoch: Annotated[Int32, Field("1+", ignorable=True)] = -1
    member_id: Annotated[String, Field("1+", ignorable=True)] = ""
    group_instance_id: Annotated[String | None, Field("7+")] = None
    retention_time_ms: Annotated[Int64, Field("2-4", ignorable=True)] = -1
    topics: tuple[OffsetCommitRequestTopic, ...] = ()


class OffsetCommitResponsePartition(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0


class OffsetCommitResponseTopic(Structure):
    name: Annotated[String, Field("0-9", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    partitions: tuple[OffsetCommitResponsePartition, ...] = ()


class OffsetCommitResponse(Message):
    api_key = 8
    versions = "0-10"
    flexible = "8+"

    throttle_time_ms: Annotated[Int32, Field("3+", ignorable=True)] = 0
    topics: tuple[OffsetCommitResponseTopic, ...] = ()
