"""DeleteRecords (key 21): advances the log start offset. Version 1 changes throttling only.

exactlog adds a tagged field (KIP-482) in each direction, which other implementations skip. `erasure_offset` asks for
the execution of an event journal's erasure instead, and `erasure` reports on it. See docs/formats/erasure.md.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

NO_ERASURE: Final = -1
CHECK_ERASURE: Final = -2
STILL_RUNNING: Final = -1


class DeleteRecordsPartition(Structure):
    """`offset` is the new log start offset, or -1 for the high watermark."""

    partition_index: Int32 = 0
    offset: Int64 = 0
    erasure_offset: Annotated[Int64, Field("2+", tag=FIRST_TAG_OF_OUR_OWN)] = NO_ERASURE


class DeleteRecordsTopic(Structure):
    name: String = ""
    partitions: tuple[DeleteRecordsPartition, ...] = ()


class DeleteRecordsRequest(Message):
    api_key = 21
    versions = "0-2"
    flexible = "2+"

    topics: tuple[DeleteRecordsTopic, ...] = ()
    timeout_ms: Int32 = 0


class ErasureStatus(Structure):
    """`record_count` is the number of rewritten records. While it is `STILL_RUNNING`, repeat the request."""

    record_count: Int64 = STILL_RUNNING
    is_cluster: Bool = False
    error_message: String | None = None


class DeleteRecordsPartitionResult(Structure):
    """`low_watermark` is the resulting log start offset."""

    partition_index: Int32 = 0
    low_watermark: Int64 = 0
    error_code: Int16 = 0
    erasure: Annotated[ErasureStatus | None, Field("2+", tag=FIRST_TAG_OF_OUR_OWN)] = None


class DeleteRecordsTopicResult(Structure):
    name: String = ""
    partitions: tuple[DeleteRecordsPartitionResult, ...] = ()


class DeleteRecordsResponse(Message):
    api_key = 21
    versions = "0-2"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    topics: tuple[DeleteRecordsTopicResult, ...] = ()
