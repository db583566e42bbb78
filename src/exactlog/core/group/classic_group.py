"""One group of the classic protocol: its state, its members and their waiting requests.

            a member joins          all have joined, or timeout             the leader's assignment
      Empty ────────────────► PreparingRebalance ────────────────► CompletingRebalance ──────────────► Stable
        ▲                       │   ▲                                      │                             │
        └── no members remain ──┘   └──── a member joins, leaves or changes its metadata ────────────────┘

Only the Stable and Empty states are written to the log. After a restart, a group reverts to its last stored generation
and its members rebalance again. A deleted group, which Kafka calls Dead, is simply removed.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final

from msgspec.structs import replace

from exactlog.core.group.group_metadata_format import GroupMetadata
from exactlog.core.group.group_record import GroupMetadataRecord
from exactlog.core.group.member import Member, restored_member
from exactlog.core.group.ownership import Ownership
from exactlog.core.group.requests import GroupDescription, GroupOverview, JoinOutcome
from exactlog.core.model.decisions import Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, InvariantError
from exactlog.core.protocol.consumer_protocol_format import PROTOCOL_TYPE, decode_subscribed_topics

_GENERATION_MAX: Final = 2**31 - 1
_FIRST_GENERATION: Final = 1
NO_TIMESTAMP: Final = -1


class GroupState(StrEnum):
    """The group states, with Kafka's names."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"


class ClassicGroup:
    """A group. It is modified by the join, sync and leave rules, and by replayed records.

    Attributes:
        state_timestamp_ms: when the group entered its state, or -1 if the log does not record that.
        generation_id: increases with each rebalance, which invalidates earlier assignments.
        protocol_type: for example "consumer". None until a member has joined.
        protocol_name: the protocol selected for this generation.
        leader_id: the member that computes the assignment.
        members: the members by id, oldest first.
        static_members: maps each group instance id to its member id.
        pending: member ids that were issued but have not joined yet (KIP-394).
        joins: the waiting JoinGroup requests, by member id.
        syncs: the waiting SyncGroup requests, by member id.
        newcomers: members that have not received a generation yet.
        unsynced: members of this generation that have not sent SyncGroup yet.
        claimed_at_ms: for static members, when a heartbeat without a member id last named their instance id.
        contested: those of them that have sent a heartbeat of their own since then.
        initial_wait_left_ms: how much longer the first rebalance of an empty group may be delayed, otherwise None.
        has_more_members: whether a member has joined since the last such delay.
        size_bytes: the total size of the members' metadata.
        ownership: the recent assignments, which show the partitions that a member has lost.
    """

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.state = GroupState.EMPTY
        self.state_timestamp_ms = NO_TIMESTAMP
        self.generation_id = 0
        self.protocol_type: str | None = None
        self.protocol_name: str | None = None
        self.leader_id: str | None = None
        self.members: dict[str, Member] = {}
        self.static_members: dict[str, str] = {}
        self.pending: set[str] = set()
        self.joins: dict[str, Waiter] = {}
        self.syncs: dict[str, Waiter] = {}
        self.newcomers: set[str] = set()
        self.unsynced: set[str] = set()
        self.claimed_at_ms: dict[str, int] = {}
        self.contested: set[str] = set()
        self.initial_wait_left_ms: int | None = None
        self.has_more_members = False
        self.size_bytes = 0
        self.ownership = Ownership()
        self._support: Counter[str] = Counter()

    # --- members ------------------------------------------------------------------------------------------------

    def add(self, member: Member) -> None:
        """Add a member. It becomes the leader if there is none."""
        self.members[member.member_id] = member
        self._count(member)
        self.pending.discard(member.member_id)
        if member.group_instance_id is not None:
            self.static_members[member.group_instance_id] = member.member_id
        if self.leader_id is None:
            self.leader_id = member.member_id

    def update(self, member: Member) -> None:
        """Replace the stored state of an existing member."""
        self._discount(self.members[member.member_id])
        self._count(member)
        self.members[member.member_id] = member

    def remove(self, member_id: str) -> None:
        """Remove a member or a pending member id. If it was the leader, the oldest remaining member takes over."""
        self.pending.discard(member_id)
        self.unsynced.discard(member_id)
        self.newcomers.discard(member_id)
        self.claimed_at_ms.pop(member_id, None)
        self.contested.discard(member_id)
        member = self.members.pop(member_id, None)
        if member is None:
            return
        self._discount(member)
        if member.group_instance_id is not None and self.static_members[member.group_instance_id] == member_id:
            del self.static_members[member.group_instance_id]
        if self.leader_id == member_id:
            self.leader_id = next(iter(self.members), None)

    def replace_static_member(self, old_member_id: str, new: Member) -> None:
        """Give a static member a new member id. It remains the leader if it was the leader."""
        is_leader = self.leader_id == old_member_id
        self.remove(old_member_id)
        self.add(new)
        if is_leader:
            self.leader_id = new.member_id

    def check_member(self, member_id: str, group_instance_id: str | None) -> ErrorCode:
        """Check that the member exists and, if it is static, still holds its group instance id.

        A request without a member id is unknown, not fenced. librdkafka sends such requests once an outage has
        outlasted its session, and fencing would stop it although it has no successor.
        """
        if group_instance_id is not None and member_id:
            holder = self.static_members.get(group_instance_id)
            if holder is not None and holder != member_id:
                return ErrorCode.FENCED_INSTANCE_ID
            if holder is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
        return ErrorCode.NONE if member_id in self.members else ErrorCode.UNKNOWN_MEMBER_ID

    def elect_joined_leader(self) -> bool:
        """Ensure that the leader has rejoined, or elect the oldest member that has. Return False if none has."""
        if self.leader_id not in self.joins:
            joined = next((member_id for member_id in self.members if member_id in self.joins), None)
            if joined is None:
                return False
            self.leader_id = joined
        return True

    @property
    def have_all_joined(self) -> bool:
        """Whether all members, including pending ones, have joined the rebalance."""
        return len(self.joins) == len(self.members) and not self.pending

    @property
    def rebalance_timeout_ms(self) -> int:
        """The longest rebalance timeout of any member."""
        return max((member.rebalance_timeout_ms for member in self.members.values()), default=0)

    @property
    def next_generation_id(self) -> int:
        """The next generation id. It wraps to 1, because a negative id marks a non-member."""
        return _FIRST_GENERATION if self.generation_id == _GENERATION_MAX else self.generation_id + 1

    # --- protocols ----------------------------------------------------------------------------------------------

    def is_compatible(self, protocol_type: str, protocol_names: frozenset[str]) -> bool:
        """Return whether a joining member supports a protocol that all current members support."""
        if self.state is GroupState.EMPTY:
            return bool(protocol_type and protocol_names)
        return protocol_type == self.protocol_type and any(self._is_supported_by_all(name) for name in protocol_names)

    def select_protocol(self) -> str:
        """Select the protocol with the most votes among those that all members support."""
        candidates = {name for name in self._support if self._is_supported_by_all(name)}
        votes = Counter(member.vote(candidates) for member in self.members.values())
        return votes.most_common(1)[0][0]

    def _is_supported_by_all(self, protocol_name: str) -> bool:
        return self._support[protocol_name] == len(self.members)

    def _count(self, member: Member) -> None:
        self.size_bytes += member.size_bytes
        self._support.update(member.protocol_names)

    def _discount(self, member: Member) -> None:
        self.size_bytes -= member.size_bytes
        for name in member.protocol_names:
            self._support[name] -= 1
            if not self._support[name]:
                del self._support[name]

    @property
    def is_consumer_group(self) -> bool:
        """Whether the members' metadata holds consumer subscriptions."""
        return self.protocol_type == PROTOCOL_TYPE

    def subscribed_topics(self) -> frozenset[str] | None:
        """Return the topics that the members subscribe to, or None if that cannot be determined."""
        if not self.is_consumer_group:
            return None
        subscribed: set[str] = set()
        for member in self.members.values():
            if (topics := self.subscription_of(member)) is None:
                return None
            subscribed |= topics
        return frozenset(subscribed)

    def subscription_of(self, member: Member) -> frozenset[str] | None:
        """Return the topics that a member subscribes to, or None if its metadata is not a subscription."""
        if not self.is_consumer_group:
            return None
        try:
            return decode_subscribed_topics(member.metadata_for(self.protocol_name) or b"")
        except DecodeError:
            return None

    def topics_in_use(self, topics: Iterable[str]) -> set[str]:
        """Return those of `topics` that a member subscribes to, or all of them if a subscription is malformed."""
        if not self.is_consumer_group:
            return set()
        subscribed = self.subscribed_topics()
        return {topic for topic in topics if subscribed is None or topic in subscribed}

    # --- the log ------------------------------------------------------------------------------------------------

    def record(self, assignments: Mapping[str, bytes]) -> GroupMetadataRecord:
        """Build the log record of this generation, with each member's assignment."""
        members = (
            replace(member, assignment=assignments.get(member.member_id, b"")) for member in self.members.values()
        )
        metadata = GroupMetadata(
            protocol_type=self.protocol_type or "",
            generation=self.generation_id,
            protocol=self.protocol_name,
            leader=self.leader_id,
            current_state_timestamp=self.state_timestamp_ms,
            members=tuple(member.persisted(self.protocol_name) for member in members),
        )
        return GroupMetadataRecord(self.group_id, metadata)

    def replay(self, metadata: GroupMetadata) -> None:
        """Apply a stored generation. The group becomes Stable, or Empty if it has no members.

        Members without a leader have just returned from the consumer protocol, and must rebalance.

        Raises:
            InvariantError: a JoinGroup or SyncGroup is still waiting and would never get a response.
        """
        if self.joins or self.syncs:
            raise InvariantError(
                f"group {self.group_id} was replayed while {len(self.joins) + len(self.syncs)} requests were waiting"
            )
        known, self.members = self.members, {}
        self.static_members = {}
        self.newcomers = set()
        self.claimed_at_ms = {}
        self.contested = set()
        self._support = Counter()
        self.size_bytes = 0
        self.leader_id = metadata.leader
        for persisted in metadata.members:
            protocol_name = metadata.protocol or ""
            self.add(restored_member(persisted, protocol_name, known=known.get(persisted.member_id)))
        self.unsynced &= self.members.keys()
        self.ownership.replay(metadata)
        self.generation_id = metadata.generation
        self.protocol_type = metadata.protocol_type or None
        self.protocol_name = metadata.protocol
        self.state = GroupState.STABLE if self.members else GroupState.EMPTY
        if self.members and metadata.leader is None:
            self.state = GroupState.PREPARING_REBALANCE
        self.state_timestamp_ms = metadata.current_state_timestamp
        self.initial_wait_left_ms = None

    # --- responses ---

    def join_outcome(self, member_id: str, *, leader: str | None = None, skip_assignment: bool = False) -> JoinOutcome:
        """Build a member's JoinGroup response. Only the leader's includes the member list."""
        leader = leader or self.leader_id or ""
        members: tuple[tuple[str, str | None, bytes], ...] = ()
        if leader == member_id:
            members = tuple(
                (member.member_id, member.group_instance_id, member.metadata_for(self.protocol_name) or b"")
                for member in self.members.values()
            )
        return JoinOutcome(
            generation_id=self.generation_id,
            protocol_type=self.protocol_type,
            protocol_name=self.protocol_name,
            leader=leader,
            skip_assignment=skip_assignment,
            member_id=member_id,
            members=members,
        )

    def overview(self) -> GroupOverview:
        """Summarize the group for ListGroups."""
        return GroupOverview(self.group_id, self.state, self.protocol_type or "")

    def describe(self) -> GroupDescription:
        """Describe the group. The protocol and the assignments are included only while it is Stable."""
        protocol_name = self.protocol_name if self.state is GroupState.STABLE else None
        return GroupDescription(
            group_id=self.group_id,
            state=self.state,
            protocol_type=self.protocol_type or "",
            protocol=protocol_name or "",
            members=tuple(member.described(protocol_name) for member in self.members.values()),
        )
