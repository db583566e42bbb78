"""Produce (key 0).

- v3: transactional id (KIP-98).
- v4, v6: change errors and throttling only.
- v7: zstd (KIP-110).
- v8: errors for individual records (KIP-467).
- v10: NOT_LEADER_OR_FOLLOWER includes the new leader and its endpoint (KIP-951).
- v11: TRANSACTION_ABORTABLE (KIP-890).
- v12: implicitly adds the partition to the transaction (KIP-890, part 2).
- v13: topic ids replace names (KIP-516).

Versions 0 to 2 carry older record formats and are not served. They are still advertised, because librdkafka otherwise
assumes that the broker does not support compression (KAFKA-18659).

exactlog adds two tagged fields (KIP-482), which other implementations skip: `conditions` holds the conditions of a
conditional append, and `delta_version` returns the resulting version. A client sends conditions only to a broker that
lists the feature `exactlog.append` (KIP-584) in ApiVersions. Without conditions, the bytes are the same as Kafka's.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, Records, String, Uint32, Uuid
from exactlog.core.model.ids import ZERO_UUID

APPEND_FEATURE: Final = "exactlog.append"
"""The feature that a broker lists if it supports conditional appends."""

APPEND_FEATURE_LEVEL: Final = 1
"""The level of that feature that this module declares."""

FIRST_TAG_OF_OUR_OWN: Final = 10_000
"""The first tag of exactlog's extensions. Kafka numbers its tags from 0."""

NO_DELTA_VERSION: Final = -1
"""Means that no delta version is given."""


class ProduceConditions(Structure):
    """The conditions and idempotency key of an append. Sending this field also requests the resulting delta version.

    `payload_crc` is the CRC-32C of the records as the application supplied them (`core.record.payload_crc`).
    """

    expected_version: Int64 = NO_DELTA_VERSION
    txn_id: String | None = None
    payload_crc: Uint32 = 0


class PartitionProduceData(Structure):
    index: Int32 = 0
    records: Records | None = b""
    conditions: Annotated[ProduceConditions | None, Field("9+", tag=FIRST_TAG_OF_OUR_OWN)] = None


class TopicProduceData(Structure):
    name: Annotated[String, Field("3-12", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("13+", ignorable=True)] = ZERO_UUID
    partition_data: tuple[PartitionProduceData, ...] = ()


class ProduceRequest(Message):
    """`acks` is 0, 1, or -1 for all in-sync replicas."""

    api_key = 0
    versions = "3-13"
    flexible = "9+"

    transactional_id: String | None = None
    acks: Int16 = 0
    timeout_ms: Int32 = 0
    topic_data: tuple[TopicProduceData, ...] = ()


class BatchIndexAndErrorMessage(Structure):
    batch_index: Int32 = 0
    batch_index_error_message: String | None = None


class LeaderIdAndEpoch(Structure):
    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


class PartitionProduceResponse(Structure):
    index: Int32 = 0
    error_code: Int16 = 0
    base_offset: Int64 = 0
    log_append_time_ms: Int64 = -1
    log_start_offset: Annotated[Int64, Field("5+", ignorable=True)] = -1
    record_errors: Annotated[tuple[BatchIndexAndErrorMessage, ...], Field("8+", ignorable=True)] = ()
    error_message: Annotated[String | None, Field("8+", ignorable=True)] = None
    current_leader: Annotated[LeaderIdAndEpoch, Field("10+", tag=0)] = LeaderIdAndEpoch()
    delta_version: Annotated[Int64, Field("9+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = NO_DELTA_VERSION


class TopicProduceResponse(Structure):
    name: Annotated[String, Field("3-12", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("13+", ignorable=True)] = ZERO_UUID
    partition_responses: tuple[PartitionProduceResponse, ...] = ()


class NodeEndpoint(Structure):
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


class ProduceResponse(Message):
    api_key = 0
    versions = "3-13"
    flexible = "9+"

    responses: tuple[TopicProduceResponse, ...] = ()
    throttle_time_ms: Int32 = 0
    node_endpoints: Annotated[tuple[NodeEndpoint, ...], Field("10+", tag=0)] = ()
