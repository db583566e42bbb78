"""DeleteRecords (key 21): advances the log start offset. Version 1 changes throttling only.

exactlog adds tagged fields (KIP-482), which other implementations skip. `erasure_offset` requests an event journal's
erasure instead, and `key_erasure` that of some keys' records. `erasure` reports on both. See docs/formats/erasure.md.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Bytes, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

NO_ERASURE: Final = -1
CHECK_ERASURE: Final = -2
STILL_RUNNING: Final = -1


class KeyErasure(Structure):
    """Selects the records with some keys in a range of offsets, whose end is exclusive.

    With `sources`, it selects only the retries and dead letters of those topics' records. A search changes nothing.
    """

    keys: tuple[Bytes, ...] = ()
    sources: tuple[String, ...] = ()
    start_offset: Int64 = 0
    end_offset: Int64 = 0
    is_search: Bool = False


class KeyMatch(Structure):
    """The records of one key that a search has found.

    Attributes:
        source: the topic of their originals, if the search had `sources`.
        count: how many are in the log. It is 0 if all were trimmed or replaced, but are still in a file.
        end_offset: the offset after the last of those in the log, or 0.
    """

    key: Bytes = b""
    source: String = ""
    count: Int64 = 0
    end_offset: Int64 = 0


class DeleteRecordsPartition(Structure):
    """`offset` is the new log start offset, or -1 for the high watermark."""

    partition_index: Int32 = 0
    offset: Int64 = 0
    erasure_offset: Annotated[Int64, Field("2+", tag=FIRST_TAG_OF_OUR_OWN)] = NO_ERASURE
    key_erasure: Annotated[KeyErasure | None, Field("2+", tag=FIRST_TAG_OF_OUR_OWN + 1)] = None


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
    """`record_count` is the number of changed records. While it is `STILL_RUNNING`, repeat the request.

    A search for copies sets `has_originals` if the range has a record, of any key, that is not a retry or a letter.
    `reached_offset` is the progress of a running erasure or search by key.
    """

    record_count: Int64 = STILL_RUNNING
    is_cluster: Bool = False
    error_message: String | None = None
    matches: Annotated[tuple[KeyMatch, ...], Field("2+", tag=0)] = ()
    has_originals: Annotated[Bool, Field("2+", tag=1)] = False
    reached_offset: Annotated[Int64, Field("2+", tag=2)] = 0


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
