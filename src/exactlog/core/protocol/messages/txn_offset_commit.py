"""TxnOffsetCommit (key 28): commits a group's offsets as part of a transaction.

- v1: changes throttling only.
- v2: leader epochs (KIP-320).
- v3: member id and generation, so that only current members can commit (KIP-447).
- v4: TRANSACTION_ABORTABLE (KIP-890).
- v5: implicitly adds the group to the transaction (KIP-890, part 2).
- v6: member epochs, and topic ids replace names (KIP-1319).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class TxnOffsetCommitRequestPartition(Structure):
    """`committed_offset` is the offset of the next record to read."""

    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Annotated[Int32, Field("2+", ignorable=True)] = -1
    committed_metadata: String | None = ""


class TxnOffsetCommitRequestTopic(Structure):
    name: Annotated[String, Field("0-5", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("6+", ignorable=True)] = ZERO_UUID
    partitions: tuple[TxnOffsetCommitRequestPartition, ...] = ()


class TxnOffsetCommitRequest(Message):
    api_key = 28
    versions = "0-6"
    flexible = "3+"

    transactional_id: String = ""
    group_id: String = ""
    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    generation_id_or_member_epoch: Annotated[Int32, Field("3+")] = -1
    member_id: Annotated[String, Field("3+")] = ""
    group_instance_id: Annotated[String | None, Field("3+")] = None
    topics: tuple[TxnOffsetCommitRequestTopic, ...] = ()


class TxnOffsetCommitResponsePartition(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0


class TxnOffsetCommitResponseTopic(Structure):
    name: Annotated[String, Field("0-5", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("6+", ignorable=True)] = ZERO_UUID
    partitions: tuple[TxnOffsetCommitResponsePartition, ...] = ()


class TxnOffsetCommitResponse(Message):
    api_key = 28
    versions = "0-6"
    flexible = "3+"

    throttle_time_ms: Int32 = 0
    topics: tuple[TxnOffsetCommitResponseTopic, ...] = ()
