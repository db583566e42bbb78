"""OffsetForLeaderEpoch (key 23): finds the end offset of a leader epoch.

- v1: returns the epoch that the offset belongs to.
- v2: the client's current leader epoch (KIP-320).
- v3: replica id.

exactlog adds tagged fields (KIP-482) to the response, which other clients skip. They report what trimming,
compaction and a restore have removed. `core.log.positions.PartitionHistory` describes them.
Another pair of tagged fields requests and returns the commit spans of offsets (docs/formats/commit_spans.md).
A third pair does so for the archives of a partition (docs/formats/known_archives_format.md).
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Bytes, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

FIRST_VERSION_WITH_SPANS: Final = 4
SPANS_PER_REQUEST_MAX: Final = 1_000


class OffsetForLeaderPartition(Structure):
    partition: Int32 = 0
    current_leader_epoch: Annotated[Int32, Field("2+", ignorable=True)] = -1
    leader_epoch: Int32 = 0
    span_offsets: Annotated[tuple[Int64, ...], Field("4+", tag=FIRST_TAG_OF_OUR_OWN)] = ()
    wants_archives: Annotated[Bool, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 1)] = False


class OffsetForLeaderTopic(Structure):
    topic: String = ""
    partitions: tuple[OffsetForLeaderPartition, ...] = ()


class OffsetForLeaderEpochRequest(Message):
    """`replica_id` is -1 for a consumer."""

    api_key = 23
    versions = "0-4"
    flexible = "4+"

    replica_id: Annotated[Int32, Field("3+", ignorable=True)] = -2
    topics: tuple[OffsetForLeaderTopic, ...] = ()


class OffsetSpan(Structure):
    after_ms: Int64 = 0
    until_ms: Int64 = 0


class EpochEndOffset(Structure):
    error_code: Int16 = 0
    partition: Int32 = 0
    leader_epoch: Annotated[Int32, Field("1+", ignorable=True)] = -1
    end_offset: Int64 = -1
    deleted_records_end: Annotated[Int64, Field("4+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = -1
    removed_tombstones_end: Annotated[Int64, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 1, ignorable=True)] = 0
    compacted_end: Annotated[Int64, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 2, ignorable=True)] = 0
    deleted_records_epoch: Annotated[Int32, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 3, ignorable=True)] = 0
    restored_epoch: Annotated[Int32, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 4, ignorable=True)] = 0
    spans: Annotated[tuple[OffsetSpan, ...], Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 5, ignorable=True)] = ()
    trimmed_timestamp: Annotated[Int64, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 6, ignorable=True)] = 0
    expired_timestamp: Annotated[Int64, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 7, ignorable=True)] = 0
    archives: Annotated[Bytes, Field("4+", tag=FIRST_TAG_OF_OUR_OWN + 8, ignorable=True)] = b""


class OffsetForLeaderTopicResult(Structure):
    topic: String = ""
    partitions: tuple[EpochEndOffset, ...] = ()


class OffsetForLeaderEpochResponse(Message):
    api_key = 23
    versions = "0-4"
    flexible = "4+"

    throttle_time_ms: Annotated[Int32, Field("2+", ignorable=True)] = 0
    topics: tuple[OffsetForLeaderTopicResult, ...] = ()
