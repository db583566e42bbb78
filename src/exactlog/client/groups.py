"""Data types for consumer groups: listings, descriptions, committed offsets and member settings."""

from collections.abc import Mapping
from typing import Final

import msgspec

from exactlog.client.doubtful_arguments import check_limits
from exactlog.core.model.ids import LeaderEpoch, Offset, TopicPartition

EMPTY: Final = "Empty"
"""The state of a group that has committed offsets and no members."""


class GroupListing(msgspec.Struct, frozen=True):
    """A summary of a group.

    Attributes:
        state: `Stable`, `PreparingRebalance`, `CompletingRebalance`, `Empty` or `Dead`, and in a group of type
            `consumer` also `Assigning` or `Reconciling`; None if the broker does not report it.
        protocol_type: the kind of members, such as `consumer` or `connect`; empty if the group never had members.
        group_type: `classic`, `consumer` (KIP-848) or `share` (KIP-932); None if the broker does not report it.
        kept_idle_ms: the time for which the group has had offsets, but no member or commit. It is 0 on Apache Kafka,
            for the group of a sink or a redrive, and below both a week and `offsets.retention.minutes`.
    """

    group_id: str
    state: str | None
    protocol_type: str
    group_type: str | None
    kept_idle_ms: int = 0


class GroupMember(msgspec.Struct, frozen=True):
    """A member of a group.

    Attributes:
        member_id: the id that the coordinator assigned.
        group_instance_id: the id of a static member (KIP-345).
        assigned: its partitions; None if the assignment does not use the consumer protocol.
        group_protocol: `classic`, `consumer` or `share`; None if the broker does not report it.
    """

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    assigned: tuple[TopicPartition, ...] | None
    group_protocol: str | None = None


class CommittedOffset(msgspec.Struct, frozen=True):
    """A group's position in a partition. `offset` is the next one to read."""

    offset: Offset
    leader_epoch: LeaderEpoch
    metadata: str


class ShareOffset(CommittedOffset, frozen=True):
    """A share group's first unfinished offset in a partition. `lag` counts all unfinished offsets, if that is known.

    If `is_started` is false, no member has fetched the partition, and these are the values if one did so now.
    """

    lag: int | None
    is_started: bool = True


class FailedJobs(msgspec.Struct, frozen=True, kw_only=True):
    """The totals of a share group's records that were rejected, reached the delivery limit, or were deleted unfinished.

    `dead_letters_waiting` of them have no dead letter yet. `dead_letter_problem` says why none can be written.
    """

    rejected: int
    exhausted: int
    expired: int
    dead_letters_waiting: int
    dead_letter_problem: str | None


class GroupDescription(msgspec.Struct, frozen=True):
    """A group, with members sorted by id. `protocol` is the chosen assignor, or empty if there is none.

    A share group has `share_offsets` instead of committed offsets. Only exactlog reports its `failed_jobs`.
    """

    group_id: str
    state: str
    protocol_type: str
    protocol: str
    coordinator: str
    members: tuple[GroupMember, ...]
    share_offsets: Mapping[TopicPartition, ShareOffset] | None = None
    failed_jobs: FailedJobs | None = None


class MemberSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Settings of a group member. The defaults are those of Kafka's consumer.

    Attributes:
        session_timeout_ms: the coordinator removes a member that sends no heartbeat for this long.
        rebalance_timeout_ms: how long a rebalance waits for the member to rejoin.
        heartbeat_interval_ms: time between heartbeats.
        commit_interval_ms: time between automatic offset commits.
        metadata_interval_ms: how often the group leader checks for new partitions.
    """

    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    heartbeat_interval_ms: int = 3_000
    commit_interval_ms: int = 5_000
    metadata_interval_ms: int = 300_000

    def __post_init__(self) -> None:
        check_limits(self)
