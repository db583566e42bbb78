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

exactlog adds tagged fields (KIP-482), which other implementations skip: `conditions` holds the conditions of a
conditional append, and `delta_version` returns the resulting version. A client sends conditions only to a broker that
lists the feature `exactlog.append` (KIP-584) in ApiVersions. Without conditions, the bytes are the same as Kafka's.
`direct` holds the conditions and the outcome of a direct append, which needs level 2 of that feature.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Bytes, Field, Int16, Int32, Int64, Records, String, Uint32, Uuid
from exactlog.core.model.ids import ZERO_UUID

APPEND_FEATURE: Final = "exactlog.append"
"""The feature that a broker lists if it supports conditional appends."""

APPEND_FEATURE_LEVEL: Final = 1
"""The level of that feature that has conditional appends."""

DIRECT_APPEND_LEVEL: Final = 2
"""The level that adds direct appends."""

FIRST_TAG_OF_OUR_OWN: Final = 10_000
"""The first tag of exactlog's extensions. Kafka numbers its tags from 0."""

NO_DELTA_VERSION: Final = -1
"""Means that no delta version is given."""

NO_OFFSET: Final = -1
NO_LOG_TOKEN: Final = 0
NO_NUMBER: Final = 0


class KeyCondition(Structure):
    """Holds if no record at or after `unchanged_since` has this key.

    If `first_number` is set, the key's records are event journal appends from that sequence number to `last_number`.
    The broker may then renumber them instead of failing the condition.
    """

    key: Bytes = b""
    unchanged_since: Int64 = 0
    first_number: Int64 = NO_NUMBER
    last_number: Int64 = NO_NUMBER


class DirectConditions(Structure):
    """The conditions of a direct append. The producer id and epoch are those of the request's transactional id."""

    producer_id: Int64 = -1
    producer_epoch: Int16 = -1
    log_token: Int64 = NO_LOG_TOKEN
    expected_offset: Int64 = NO_OFFSET
    keys: tuple[KeyCondition, ...] = ()
    is_retry: Bool = False


class DirectOutcome(Structure):
    """The partition's state after a direct append was accepted or rejected."""

    log_token: Int64 = NO_LOG_TOKEN
    window_start: Int64 = 0
    end_offset: Int64 = 0
    has_open_transaction: Bool = False
    shifts: tuple[Int64, ...] = ()
    search_from: Int64 = NO_OFFSET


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
    direct: Annotated[DirectConditions | None, Field("9+", tag=FIRST_TAG_OF_OUR_OWN + 1)] = None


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
    direct: Annotated[DirectOutcome | None, Field("9+", tag=FIRST_TAG_OF_OUR_OWN + 1, ignorable=True)] = None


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
