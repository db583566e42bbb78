"""One group of the consumer protocol (KIP-848). Only replayed records change it.

Three epochs order its changes. The *group epoch* rises when a member, a subscription or a subscribed topic changes. The
*assignment epoch* is the group epoch for which the target assignment was computed. A *member epoch* is the assignment
epoch that one member has reached.

Replay accepts the records of different keys in any order, because compaction and log rewrites reorder them.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from exactlog.core.group.assignors import Partitions
from exactlog.core.group.consumer_group_format import (
    ClassicMetadata,
    ConsumerGroupRecord,
    GroupEpoch,
    MemberAssignment,
    MemberMetadata,
    MemberTarget,
    RegexTopics,
    TargetEpoch,
    Value,
)
from exactlog.core.group.reconciliation import Assignment
from exactlog.core.group.requests import (
    CONSUMER,
    ConsumerDescription,
    ConsumerGroupDescription,
    GroupOverview,
    TransactionalCommitRequest,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.consumer_protocol_format import PROTOCOL_TYPE

_FIRST_EPOCH: Final = 1  # a member epoch is never 0, which means "joining"
_NO_EPOCH: Final = GroupEpoch(epoch=_FIRST_EPOCH)
_NO_TARGET: Final = TargetEpoch(assignment_epoch=_FIRST_EPOCH)
_MEMBER_BYTES: Final = 100
_NAME_BYTES: Final = 8  # in addition to its characters
UNASSIGNED: Final = Assignment()


class Subscription(NamedTuple):
    """A member's topics: those that it names, and those that match its regex and are not hidden from it."""

    names: frozenset[str]
    regex: str
    hidden: frozenset[str]

    @classmethod
    def of(cls, member: MemberMetadata) -> Subscription:
        """Return a member's subscription."""
        names, hidden = frozenset(member.subscribed_topic_names), frozenset(member.hidden_topics)
        return cls(names, member.subscribed_topic_regex or "", hidden)

    def topics(self, matches: Mapping[str, frozenset[str]]) -> frozenset[str]:
        """Return the topic names, given the matches of each regex."""
        return self.names | (matches[self.regex] - self.hidden) if self.regex in matches else self.names


def names_size_bytes(names: Iterable[str]) -> int:
    """Estimate the memory that names take."""
    return sum(_NAME_BYTES + len(name) for name in names)


def member_size_bytes(member_id: str, member: MemberMetadata) -> int:
    """Estimate the memory that a member takes."""
    texts = (member_id, member.instance_id, member.rack_id, member.client_id, member.subscribed_topic_regex)
    names = (*filter(None, texts), *member.subscribed_topic_names, *member.hidden_topics)
    protocols = () if member.classic is None else member.classic.protocols
    protocol_bytes = sum(_NAME_BYTES + len(each.name) + len(each.metadata) for each in protocols)
    return _MEMBER_BYTES + names_size_bytes(names) + protocol_bytes


class ConsumerGroup:
    """A group, with indexes that keep an ordinary heartbeat independent of the group's size.

    Attributes:
        matches: the topics that match each regex.
        subscribers: the ids of the members that have each subscription.
        static_members: maps each instance id to its member id.
        votes: how many members prefer each assignor.
        classic_members: the members that use the classic protocol.
        rejoining: not state. The classic members that must rejoin, and whose rebalance timer is running.
        size_bytes: the estimated size of the members and the matches.
        topics_version: a cache, not state. The topics had this version when `epoch.metadata_hash` was last found to be
            current.
    """

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.epoch = _NO_EPOCH
        self.target_epoch = _NO_TARGET
        self.members: dict[str, MemberMetadata] = {}
        self.targets: dict[str, Partitions] = {}
        self.assignments: dict[str, Assignment] = {}
        self.matches: dict[str, frozenset[str]] = {}
        self.subscribers: dict[Subscription, dict[str, None]] = {}
        self.static_members: dict[str, str] = {}
        self.votes: Counter[str] = Counter()
        self.classic_members: dict[str, ClassicMetadata] = {}
        self.rejoining: set[str] = set()
        self._classic_support: Counter[str] = Counter()
        self.size_bytes = 0
        self.topics_version: int | None = None
        self._owners: dict[UUID, dict[int, str]] = {}

    # --- queries ---

    def owner(self, topic_id: UUID, partition: int) -> str | None:
        """Return the member that has a partition assigned or is still revoking it."""
        return self._owners.get(topic_id, {}).get(partition)

    def partition_of_another(self, request: TransactionalCommitRequest) -> TopicPartition | None:
        """Return a partition of a member's commit that another member owns.

        The current epoch does not rule that out. librdkafka's heartbeat can leave out a partition that it is still
        starting, so the partition moves although the member then reads it. Every such commit must fail, because
        the member learns of the move only after its next heartbeats. Classic members keep their own protocol's rules.
        """
        if request.member_id not in self.classic_members:
            for new in request.offsets:
                if self.owner(new.topic_id, new.topic_partition.partition) not in {None, request.member_id}:
                    return new.topic_partition
        return None

    def assignment(self, member_id: str) -> Assignment:
        """Return a member's current assignment."""
        return self.assignments.get(member_id, UNASSIGNED)

    def is_supported_by_classic_members(self, protocol_name: str) -> bool:
        """Return whether all classic members support an assignor, so that the group could return to their protocol."""
        return self._classic_support[protocol_name] == len(self.classic_members)

    def topics_in_use(self, topics: Iterable[str]) -> set[str]:
        """Return those of `topics` that a member subscribes to."""
        subscribed: set[str] = set()
        for subscription in self.subscribers:
            subscribed |= subscription.topics(self.matches)
        return subscribed.intersection(topics)

    @property
    def state(self) -> str:
        """Kafka's name for the group's state."""
        if not self.members:
            return "Empty"
        epoch = self.target_epoch.assignment_epoch
        if self.epoch.epoch > epoch:
            return "Assigning"
        is_stable = all(assignment.is_reconciled(epoch) for assignment in self.assignments.values())
        return "Stable" if is_stable else "Reconciling"

    def overview(self) -> GroupOverview:
        """Summarize the group for ListGroups."""
        return GroupOverview(self.group_id, self.state, PROTOCOL_TYPE, CONSUMER)

    def describe(self, *, default_assignor: str) -> ConsumerGroupDescription:
        """Describe the group for ConsumerGroupDescribe."""
        return ConsumerGroupDescription(
            state=self.state,
            epoch=self.epoch.epoch,
            assignment_epoch=self.target_epoch.assignment_epoch,
            assignor=preferred_assignor(self.votes, default_assignor),
            members=tuple(
                ConsumerDescription(member_id, member, self.assignment(member_id), self.targets.get(member_id, {}))
                for member_id, member in self.members.items()
            ),
        )

    # --- the log ---

    @property
    def is_deleted(self) -> bool:
        """Whether no record of the group is left."""
        has_epoch = self.epoch is not _NO_EPOCH or self.target_epoch is not _NO_TARGET
        return not (has_epoch or self.members or self.targets or self.assignments or self.matches)

    def record(self, value: Value, name: str = "") -> ConsumerGroupRecord:
        """Build the record that sets a key."""
        return ConsumerGroupRecord(self.group_id, type(value), name, value)

    def tombstone(self, kind: type[Value], name: str = "") -> ConsumerGroupRecord:
        """Build the record that deletes a key."""
        return ConsumerGroupRecord(self.group_id, kind, name, None)

    def member_tombstones(self, member_id: str) -> Iterator[ConsumerGroupRecord]:
        """Yield the records that delete a member."""
        return (self.tombstone(kind, member_id) for kind in (MemberAssignment, MemberTarget, MemberMetadata))

    def tombstones(self) -> Iterator[ConsumerGroupRecord]:
        """Yield the records that delete the group, apart from its members."""
        yield from (self.tombstone(RegexTopics, regex) for regex in self.matches)
        yield self.tombstone(TargetEpoch)
        yield self.tombstone(GroupEpoch)

    def replay(self, record: ConsumerGroupRecord) -> None:
        """Apply a record: drop the key's old value, and then add the new one."""
        name = record.name
        self._drop(record.kind, name)
        match record.value:
            case GroupEpoch() as epoch:
                self.epoch, self.topics_version = epoch, None
            case TargetEpoch() as target_epoch:
                self.target_epoch = target_epoch
            case MemberMetadata() as member:
                self._add_member(name, member)
            case MemberTarget(topic_partitions=topics):
                self.targets[name] = {topic.topic_id: frozenset(topic.partitions) for topic in topics}
            case MemberAssignment() as stored:
                assignment = self.assignments[name] = Assignment.restored(stored)
                for topic_id, partitions in assignment.owned.items():
                    self._owners.setdefault(topic_id, {}).update(dict.fromkeys(partitions, name))
            case RegexTopics(topics=names):
                self.matches[name] = frozenset(names)
                self.size_bytes += names_size_bytes(self.matches[name])
            case None:
                pass

    def _drop(self, kind: type[Value], name: str) -> None:
        if kind is GroupEpoch:
            self.epoch = _NO_EPOCH
        elif kind is TargetEpoch:
            self.target_epoch = _NO_TARGET
        elif kind is MemberTarget:
            self.targets.pop(name, None)
        elif kind is RegexTopics:
            self.size_bytes -= names_size_bytes(self.matches.pop(name, ()))
        elif kind is MemberAssignment:
            self._drop_assignment(name)
        elif name in self.members:
            self._drop_member(name)

    def _add_member(self, member_id: str, member: MemberMetadata) -> None:
        self.members[member_id] = member
        self.size_bytes += member_size_bytes(member_id, member)
        self.subscribers.setdefault(Subscription.of(member), {})[member_id] = None
        self.votes += vote_of(member)
        if member.classic is not None:
            self.classic_members[member_id] = member.classic
            self._classic_support += Counter({each.name for each in member.classic.protocols})
        if member.instance_id is not None:
            self.static_members[member.instance_id] = member_id

    def _drop_member(self, member_id: str) -> None:
        member = self.members.pop(member_id)
        self.size_bytes -= member_size_bytes(member_id, member)
        subscription = Subscription.of(member)
        del self.subscribers[subscription][member_id]
        if not self.subscribers[subscription]:
            del self.subscribers[subscription]
        self.votes -= vote_of(member)
        if member.classic is not None:
            del self.classic_members[member_id]
            self.rejoining.discard(member_id)
            self._classic_support -= Counter({each.name for each in member.classic.protocols})
        if member.instance_id is not None and self.static_members.get(member.instance_id) == member_id:
            del self.static_members[member.instance_id]

    def _drop_assignment(self, member_id: str) -> None:
        assignment = self.assignments.pop(member_id, UNASSIGNED)
        for topic_id, partitions in assignment.owned.items():
            owners = self._owners.get(topic_id, {})
            for partition in partitions:
                if owners.get(partition) == member_id:
                    del owners[partition]
            if not owners:
                self._owners.pop(topic_id, None)


def vote_of(member: MemberMetadata) -> Counter[str]:
    """Return a member's vote for an assignor, which may be empty."""
    return Counter(() if member.server_assignor is None else (member.server_assignor,))


def preferred_assignor(votes: Mapping[str, int], default: str) -> str:
    """Return the assignor with the most votes. The name breaks a tie, so the result does not depend on join order."""
    return max(votes, key=lambda name: (votes[name], name), default=default)
