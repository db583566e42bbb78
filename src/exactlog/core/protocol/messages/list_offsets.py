"""ListOffsets (key 2): finds offsets by timestamp. Timestamp -1 selects the log end, and -2 the log start.

- v1: returns one offset and its timestamp instead of a list of offsets.
- v2: isolation level (KIP-98).
- v3, v5: change errors and throttling only.
- v4: leader epochs (KIP-320).
- v7: timestamp -3 selects the record with the largest timestamp (KIP-734).
- v8: timestamp -4 selects the local log start (KIP-405).
- v9: timestamp -5 selects the last offset in tiered storage (KIP-1005).
- v10: a timeout (KIP-1075).
- v11: timestamp -6 selects the earliest offset not yet in tiered storage (KIP-1023).

exactlog adds tagged fields (KIP-482). If a request sets `wants_topic_ids`, the response has each topic's id,
because a name does not reveal that the offsets are those of a recreated topic. If a partition sets `count_from` and
`count_to`, its result has `record_count`; see docs/formats/record_counts.md.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

DELETED_RECORDS_END: Final = int.from_bytes(b"exactlog")
"""exactlog's timestamp for the offset after the last deleted record, not counting markers and aborted records.

Other client libraries cannot send a tagged field, but they can search for this time. Other brokers find no offset.
"""


class ListOffsetsPartition(Structure):
    partition_index: Int32 = 0
    current_leader_epoch: Annotated[Int32, Field("4+", ignorable=True)] = -1
    timestamp: Int64 = 0
    max_num_offsets: Annotated[Int32, Field("0")] = 1
    count_from: Annotated[Int64, Field("6+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = -1
    count_to: Annotated[Int64, Field("6+", tag=FIRST_TAG_OF_OUR_OWN + 1, ignorable=True)] = -1


class ListOffsetsTopic(Structure):
    name: String = ""
    partitions: tuple[ListOffsetsPartition, ...] = ()


class ListOffsetsRequest(Message):
    """`replica_id` is -1 for a consumer."""

    api_key = 2
    versions = "0-11"
    flexible = "6+"

    replica_id: Int32 = 0
    isolation_level: Annotated[Int8, Field("2+")] = 0
    topics: tuple[ListOffsetsTopic, ...] = ()
    timeout_ms: Annotated[Int32, Field("10+", ignorable=True)] = 0
    wants_topic_ids: Annotated[Bool, Field("6+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = False


class ListOffsetsPartitionResponse(Structure):
    """`offset` is -1 if no record is at or after the timestamp."""

    partition_index: Int32 = 0
    error_code: Int16 = 0
    old_style_offsets: Annotated[tuple[Int64, ...], Field("0")] = ()
    timestamp: Annotated[Int64, Field("1+")] = -1
    offset: Annotated[Int64, Field("1+")] = -1
    leader_epoch: Annotated[Int32, Field("4+")] = -1
    record_count: Annotated[Int64, Field("6+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = -1


class ListOffsetsTopicResponse(Structure):
    name: String = ""
    partitions: tuple[ListOffsetsPartitionResponse, ...] = ()
    topic_id: Annotated[Uuid, Field("6+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = ZERO_UUID


class ListOffsetsResponse(Message):
    api_key = 2
    versions = "0-11"
    flexible = "6+"

    throttle_time_ms: Annotated[Int32, Field("2+", ignorable=True)] = 0
    topics: tuple[ListOffsetsTopicResponse, ...] = ()
