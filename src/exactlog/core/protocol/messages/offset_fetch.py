"""OffsetFetch (key 9).

- v0: originally read offsets from ZooKeeper.
- v2: null selects all topics; adds a top-level error code.
- v4: changes throttling only.
- v5: leader epochs (KIP-320).
- v7: `require_stable` fails partitions that have offsets in open transactions (KIP-447).
- v8: several groups per request (KIP-709).
- v9: member id and epoch (KIP-848).
- v10: topic ids replace names (KIP-848).

exactlog adds the tagged fields `wants_delays` and `delays` (docs/formats/delay_report.md).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class OffsetFetchRequestTopic(Structure):
    name: String = ""
    partition_indexes: tuple[Int32, ...] = ()


class OffsetFetchRequestTopics(Structure):
    name: Annotated[String, Field("8-9", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    partition_indexes: tuple[Int32, ...] = ()


class OffsetFetchRequestGroup(Structure):
    """Null `topics` selects all topics."""

    group_id: String = ""
    member_id: Annotated[String | None, Field("9+", ignorable=True)] = None
    member_epoch: Annotated[Int32, Field("9+", ignorable=True)] = -1
    topics: tuple[OffsetFetchRequestTopics, ...] | None = ()
    wants_delays: Annotated[Bool, Field("8+", tag=FIRST_TAG_OF_OUR_OWN)] = False


class OffsetFetchRequest(Message):
    api_key = 9
    versions = "0-10"
    flexible = "6+"

    group_id: Annotated[String, Field("0-7")] = ""
    topics: Annotated[tuple[OffsetFetchRequestTopic, ...] | None, Field("0-7", nullable="2-7")] = ()
    groups: Annotated[tuple[OffsetFetchRequestGroup, ...], Field("8+")] = ()
    require_stable: Annotated[Bool, Field("7+")] = False


class OffsetFetchResponsePartition(Structure):
    """`committed_offset` is -1 if no offset is committed."""

    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Annotated[Int32, Field("5-7", ignorable=True)] = -1
    metadata: String | None = ""
    error_code: Int16 = 0


class OffsetFetchResponseTopic(Structure):
    name: String = ""
    partitions: tuple[OffsetFetchResponsePartition, ...] = ()


class OffsetFetchResponsePartitions(Structure):
    """`committed_offset` is -1 if no offset is committed."""

    partition_index: Int32 = 0
    committed_offset: Int64 = 0
    committed_leader_epoch: Int32 = -1
    metadata: String | None = ""
    error_code: Int16 = 0


class OffsetFetchResponseTopics(Structure):
    name: Annotated[String, Field("8-9", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    partitions: tuple[OffsetFetchResponsePartitions, ...] = ()


class ReportedDelay(Structure):
    """A processor's delay in a topic, and the time of the group's last commit in each of its partitions, or -1."""

    name: String = ""
    delay_ms: Int64 = 0
    commit_times_ms: tuple[Int64, ...] = ()


class DelayReport(Structure):
    """The delays that a group's workers have reported, and the broker's time."""

    now_ms: Int64 = 0
    topics: tuple[ReportedDelay, ...] = ()
    is_between_runs: Annotated[Bool, Field("8+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = False


class OffsetFetchResponseGroup(Structure):
    group_id: String = ""
    topics: tuple[OffsetFetchResponseTopics, ...] = ()
    error_code: Int16 = 0
    delays: Annotated[DelayReport | None, Field("8+", tag=FIRST_TAG_OF_OUR_OWN)] = None


class OffsetFetchResponse(Message):
    api_key = 9
    versions = "0-10"
    flexible = "6+"

    throttle_time_ms: Annotated[Int32, Field("3+", ignorable=True)] = 0
    topics: Annotated[tuple[OffsetFetchResponseTopic, ...], Field("0-7")] = ()
    error_code: Annotated[Int16, Field("2-7", ignorable=True)] = 0
    groups: Annotated[tuple[OffsetFetchResponseGroup, ...], Field("8+")] = ()
