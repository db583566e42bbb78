"""DescribeLogDirs (key 35).

- v1: changes throttling only.
- v3: a top-level error code.
- v4: total and usable disk space (KIP-827).
- v5: cordoned directories, which accept no new partitions (KIP-1066).

exactlog adds tagged fields (KIP-482), which other implementations skip. `backup_ticket` asks for a cut of the broker's
backup in place of the directories, and `backup` reports on that cut. `segments_of` asks for one topic's `segments`.
"""

from typing import Annotated, Final

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

NO_TICKET: Final = -1
NEW_TICKET: Final = 0
NO_CUT: Final = -1


class DescribableLogDirTopic(Structure):
    topic: String = ""
    partitions: tuple[Int32, ...] = ()


class DescribeLogDirsRequest(Message):
    """Null `topics` selects all partitions."""

    api_key = 35
    versions = "0-5"
    flexible = "2+"

    topics: tuple[DescribableLogDirTopic, ...] | None = ()
    backup_ticket: Annotated[Int64, Field("3+", tag=FIRST_TAG_OF_OUR_OWN)] = NO_TICKET
    segments_of: Annotated[String, Field("3+", tag=FIRST_TAG_OF_OUR_OWN + 1)] = ""


class DescribeLogDirsPartition(Structure):
    partition_index: Int32 = 0
    partition_size: Int64 = 0
    offset_lag: Int64 = 0
    is_future_key: Bool = False


class DescribeLogDirsTopic(Structure):
    name: String = ""
    partitions: tuple[DescribeLogDirsPartition, ...] = ()


class BackupHealth(Structure):
    """The state of a broker's backup. `age_ms` is -1 if no cut is known, and the texts are empty if all is well."""

    age_ms: Int64 = -1
    error: String = ""
    warning: String = ""


class DescribeLogDirsResult(Structure):
    error_code: Int16 = 0
    log_dir: String = ""
    topics: tuple[DescribeLogDirsTopic, ...] = ()
    total_bytes: Annotated[Int64, Field("4+", ignorable=True)] = -1
    usable_bytes: Annotated[Int64, Field("4+", ignorable=True)] = -1
    is_cordoned: Annotated[Bool, Field("5+", ignorable=True)] = False
    backup: Annotated[BackupHealth | None, Field("3+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = None
    is_full: Annotated[Bool, Field("3+", tag=FIRST_TAG_OF_OUR_OWN + 1, ignorable=True)] = False
    clock_jump_ms: Annotated[Int64, Field("3+", tag=FIRST_TAG_OF_OUR_OWN + 2, ignorable=True)] = 0
    stored_ahead_ms: Annotated[Int64, Field("3+", tag=FIRST_TAG_OF_OUR_OWN + 3, ignorable=True)] = 0


class BackupStatus(Structure):
    """The state of a requested cut. While it has neither `cut` nor an error, ask again with `ticket`."""

    ticket: Int64 = NO_TICKET
    cut: Int64 = NO_CUT
    time_ms: Int64 = 0
    uploaded_bytes: Int64 = 0
    total_bytes: Int64 = 0
    error_message: String | None = None


class PartitionSegments(Structure):
    """A partition's log start, and one entry for each segment, oldest first.

    `newest_ms` is the time from which `retention.ms` counts, or -1 if the segment never expires.
    """

    partition_index: Int32 = 0
    start_offset: Int64 = 0
    end_offsets: tuple[Int64, ...] = ()
    sizes: tuple[Int64, ...] = ()
    newest_ms: tuple[Int64, ...] = ()


class TopicSegments(Structure):
    """A topic's segments, the time by which the broker deletes, and the delays before their files leave the disk."""

    now_ms: Int64 = 0
    check_interval_ms: Int64 = 0
    delete_delay_ms: Int64 = 0
    partitions: tuple[PartitionSegments, ...] = ()
    is_disk_full: Annotated[Bool, Field("3+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = False


class DescribeLogDirsResponse(Message):
    api_key = 35
    versions = "0-5"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    error_code: Annotated[Int16, Field("3+", ignorable=True)] = 0
    results: tuple[DescribeLogDirsResult, ...] = ()
    backup: Annotated[BackupStatus | None, Field("3+", tag=FIRST_TAG_OF_OUR_OWN)] = None
    segments: Annotated[TopicSegments | None, Field("3+", tag=FIRST_TAG_OF_OUR_OWN + 1)] = None
