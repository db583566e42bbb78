"""Finds the transactional commits of partitions that a member of a classic consumer group has lost.

A valid generation does not prove that a member owns a partition. If a topic grows, librdkafka joins the next generation
in the background, while its application still works on the records of the old assignment. The old owner and the new one
could then both commit the same records. Apache Kafka accepts both commits.

A member has lost a partition if all of these hold:

1. It held the partition in an earlier generation, or claimed it in a JoinGroup. Only the claim identifies a static
   member that was expelled and has returned with a new id.
2. It does not hold the partition now.
3. Another member holds it in this generation, or did in the one before. So a member may commit during a cooperative
   revocation, in which the partition has no holder for one generation.

Only the member's first such transaction in a generation is rejected. Its program then aborts and polls, which serves
the revocation. A program that commits other members' partitions on purpose succeeds with its retry.

Nothing here is stored. A restart recovers the generations that the log still has, and forgets the rejections.
"""

from typing import Final

from exactlog.core.group.group_metadata_format import GroupMetadata, GroupMetadataMember
from exactlog.core.group.member import Member
from exactlog.core.group.requests import TransactionalCommitRequest
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import ProducerId, TopicPartition
from exactlog.core.model.limits import REMEMBERED_GENERATIONS_MAX
from exactlog.core.protocol.consumer_protocol_format import PROTOCOL_TYPE, decode_assignment, decode_subscription

_Partitions = frozenset[TopicPartition]
_NONE: Final[_Partitions] = frozenset()


class Ownership:
    """One group's recent assignments. They are decoded only at a member's first transaction in a generation."""

    def __init__(self) -> None:
        self._history: list[dict[str, GroupMetadataMember]] = []
        """The members of each stored generation, newest first."""
        self._stored_generation_id = -1
        self._held: dict[int, _Partitions] = {}
        """A cache of all partitions that had a holder, by the index in `_history`."""
        self._lost: dict[str, _Partitions] = {}
        """A cache of each member's lost partitions."""
        self._rejected: dict[str, ProducerId | None] = {}
        """The members with a rejection in this generation. Each has its producer until that transaction has ended."""

    def begin_generation(self) -> None:
        """Note that the members have joined again. Until the leader has assigned, they hold their old partitions."""
        self._lost.clear()
        self._rejected.clear()

    def replay(self, metadata: GroupMetadata) -> None:
        """Remember a stored generation. A log rewrite or a static member's return stores the same one again."""
        members = {member.member_id: member for member in metadata.members}
        if members and metadata.protocol_type == PROTOCOL_TYPE:
            earlier = self._history[1:] if metadata.generation == self._stored_generation_id else self._history
            self._history = [members, *earlier][:REMEMBERED_GENERATIONS_MAX]
        else:
            self._history = []
        self._stored_generation_id = metadata.generation
        self._held.clear()
        self._lost.clear()
        self._rejected = {member_id: each for member_id, each in self._rejected.items() if member_id in members}

    def partition_to_reject(
        self, request: TransactionalCommitRequest, member: Member, protocol_name: str | None
    ) -> TopicPartition | None:
        """Return a lost partition of the request, unless another transaction of the member was already rejected."""
        lost = self._lost.get(member.member_id)
        if lost is None:
            lost = self._lost[member.member_id] = self._find_lost(member, protocol_name)
        producer_id = request.producer.producer_id
        if lost and self._rejected.get(member.member_id, producer_id) == producer_id:
            for new in request.offsets:
                if new.topic_partition in lost:
                    return new.topic_partition
        return None

    def note_rejection(self, request: TransactionalCommitRequest) -> bool:
        """Remember the rejected transaction, because a client can resend its request. Return whether it is new."""
        is_new = request.member_id not in self._rejected
        self._rejected[request.member_id] = request.producer.producer_id
        return is_new

    def end_transaction(self, producer_id: ProducerId) -> None:
        for member_id, rejected in self._rejected.items():
            if rejected == producer_id:
                self._rejected[member_id] = None

    def _find_lost(self, member: Member, protocol_name: str | None) -> _Partitions:
        held = _assigned(member.assignment)
        if held is None or not self._history:
            return _NONE
        former = set(_claimed(member.metadata_for(protocol_name) or b""))
        for members in self._history:
            if (stored := members.get(member.member_id)) is not None:
                former.update(_assigned(stored.assignment) or _NONE, _claimed(stored.subscription))
        former -= held
        lost: set[TopicPartition] = set()
        for index, members in enumerate(self._history[:2] if former else ()):
            stored = members.get(member.member_id)
            own = None if stored is None else _assigned(stored.assignment)
            lost |= (former & self._held_by_any(index)) - (own or _NONE)
        return frozenset(lost)

    def _held_by_any(self, index: int) -> _Partitions:
        if index not in self._held:
            members = self._history[index].values()
            self._held[index] = _NONE.union(*(_assigned(member.assignment) or _NONE for member in members))
        return self._held[index]


def _assigned(assignment: bytes) -> _Partitions | None:
    """Return an assignment's partitions, or None if it has an unknown format."""
    try:
        return frozenset(decode_assignment(assignment))
    except DecodeError:
        return None


def _claimed(subscription: bytes) -> tuple[TopicPartition, ...]:
    """Return the partitions that a subscription reports as owned. One of an unknown format reports none."""
    try:
        return decode_subscription(subscription).owned or ()
    except DecodeError:
        return ()
