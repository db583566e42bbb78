"""Fetch (key 1).

- v4: isolation level, last stable offset and aborted transactions (KIP-98).
- v6, v8, v14: change errors and throttling only.
- v7: fetch sessions (KIP-227).
- v9: the client's leader epoch (KIP-320).
- v10: zstd (KIP-110).
- v11: rack and preferred read replica (KIP-392).
- v12: diverging epoch (KIP-595).
- v13: topic ids replace names (KIP-516).
- v15: the replica's state moves to a tagged field (KIP-903).
- v16: endpoints of new leaders (KIP-951).
- v17: directory id (KIP-853).
- v18: the replica's high watermark (KIP-1166).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, Int64, Records, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class ReplicaState(Structure):
    """Identifies the follower, if the request comes from one."""

    replica_id: Int32 = -1
    replica_epoch: Int64 = -1


class FetchPartition(Structure):
    partition: Int32 = 0
    current_leader_epoch: Annotated[Int32, Field("9+", ignorable=True)] = -1
    fetch_offset: Int64 = 0
    last_fetched_epoch: Annotated[Int32, Field("12+")] = -1
    log_start_offset: Annotated[Int64, Field("5+", ignorable=True)] = -1
    partition_max_bytes: Int32 = 0
    replica_directory_id: Annotated[Uuid, Field("17+", tag=0, ignorable=True)] = ZERO_UUID
    high_watermark: Annotated[Int64, Field("18+", tag=1, ignorable=True)] = 2**63 - 1


class FetchTopic(Structure):
    topic: Annotated[String, Field("4-12", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("13+", ignorable=True)] = ZERO_UUID
    partitions: tuple[FetchPartition, ...] = ()


class ForgottenTopic(Structure):
    """Partitions to remove from the fetch session."""

    topic: Annotated[String, Field("7-12", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("13+", ignorable=True)] = ZERO_UUID
    partitions: tuple[Int32, ...] = ()


class FetchRequest(Message):
    """`replica_id` is -1 for a consumer."""

    api_key = 1
    versions = "4-18"
    flexible = "12+"

    cluster_id: Annotated[String | None, Field("12+", tag=0, ignorable=True)] = None
    replica_id: Annotated[Int32, Field("4-14")] = -1
    replica_state: Annotated[ReplicaState, Field("15+", tag=1)] = ReplicaState()
    max_wait_ms: Int32 = 0
    min_bytes: Int32 = 0
    max_bytes: Int32 = 2**31 - 1
    isolation_level: Int8 = 0
    session_id: Annotated[Int32, Field("7+", ignorable=True)] = 0
    session_epoch: Annotated[Int32, Field("7+", ignorable=True)] = -1
    topics: tuple[FetchTopic, ...] = ()
    forgotten_topics_data: Annotated[tuple[ForgottenTopic, ...], Field("7+")] = ()
    rack_id: Annotated[String, Field("11+", ignorable=True)] = ""


class EpochEndOffset(Structure):
    """The point at which the client's log diverges from the leader's."""

    epoch: Int32 = -1
    end_offset: Int64 = -1


class LeaderIdAndEpoch(Structure):
    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


class SnapshotId(Structure):
    """The snapshot to load instead of records."""

    end_offset: Int64 = -1
    epoch: Int32 = -1


class AbortedTransaction(Structure):
    """The consumer must skip this producer's records from `first_offset` to its abort marker."""

    producer_id: Int64 = 0
    first_offset: Int64 = 0


class PartitionData(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0
    high_watermark: Int64 = 0
    last_stable_offset: Int64 = -1
    log_start_offset: Annotated[Int64, Field("5+", ignorable=True)] = -1
    diverging_epoch: Annotated[EpochEndOffset, Field("12+", tag=0)] = EpochEndOffset()
    current_leader: Annotated[LeaderIdAndEpoch, Field("12+", tag=1)] = LeaderIdAndEpoch()
    snapshot_id: Annotated[SnapshotId, Field("12+", tag=2)] = SnapshotId()
    aborted_transactions: tuple[AbortedTransaction, ...] | None = ()
    preferred_read_replica: Annotated[Int32, Field("11+")] = -1
    records: Records | None = b""


class FetchableTopicResponse(Structure):
    topic: Annotated[String, Field("4-12", ignorable=True)] = ""
    topic_id: Annotated[Uuid, Field("13+", ignorable=True)] = ZERO_UUID
    partitions: tuple[PartitionData, ...] = ()


class NodeEndpoint(Structure):
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None


class FetchResponse(Message):
    """Records are returned in whole batches, so the first batch may start before the requested offset."""

    api_key = 1
    versions = "4-18"
    flexible = "12+"

    throttle_time_ms: Int32 = 0
    error_code: Annotated[Int16, Field("7+", ignorable=True)] = 0
    session_id: Annotated[Int32, Field("7+")] = 0
    responses: tuple[FetchableTopicResponse, ...] = ()
    node_endpoints: Annotated[tuple[NodeEndpoint, ...], Field("16+", tag=0)] = ()
