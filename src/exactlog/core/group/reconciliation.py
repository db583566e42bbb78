"""Moves one member's assignment toward its target, one heartbeat at a time (KIP-848).

A member first revokes the partitions that it loses, and keeps its epoch until it reports that it no longer owns them.
It then advances to the target's epoch, and receives each new partition once the previous owner has released it. So a
partition never has two owners.
"""

from collections.abc import Callable, Container, Mapping
from enum import IntEnum
from typing import Final
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.assignors import Partitions
from exactlog.core.group.consumer_group_format import MemberAssignment, MemberTarget, TopicPartitions

type Owned = Mapping[UUID, Mapping[int, int]]
"""The member epoch in which each partition was assigned, by topic id and index. No topic is empty."""

JOIN_EPOCH: Final = 0
LEAVE_EPOCH: Final = -1
STATIC_LEAVE_EPOCH: Final = -2
"""A static member has left and will return. It keeps its partitions until its session expires."""


class MemberState(IntEnum):
    """A member's progress toward its target, with Kafka's numbering."""

    STABLE = 0
    UNREVOKED_PARTITIONS = 1
    UNRELEASED_PARTITIONS = 2


class Assignment(Struct, frozen=True):
    """A member's current assignment. It owns both `assigned` and `revoking`.

    Attributes:
        previous_epoch: the epoch that the member still has if it missed the last change.
    """

    epoch: int = JOIN_EPOCH
    previous_epoch: int = LEAVE_EPOCH
    state: int = MemberState.STABLE
    assigned: Owned = {}
    revoking: Owned = {}

    @classmethod
    def restored(cls, stored: MemberAssignment) -> Assignment:
        """Build an assignment from its record."""
        assigned, revoking = (
            {
                topic.topic_id: dict(zip(topic.partitions, topic.assignment_epochs or (), strict=False))
                or dict.fromkeys(topic.partitions, stored.member_epoch)
                for topic in topics
            }
            for topics in (stored.assigned_partitions, stored.partitions_pending_revocation)
        )
        return cls(stored.member_epoch, stored.previous_member_epoch, stored.state, assigned, revoking)

    def stored(self) -> MemberAssignment:
        """Build the value of this assignment's record."""
        assigned, revoking = (
            tuple(
                TopicPartitions(topic_id=topic_id, partitions=tuple(epochs), assignment_epochs=tuple(epochs.values()))
                for topic_id, epochs in owned.items()
            )
            for owned in (self.assigned, self.revoking)
        )
        return MemberAssignment(
            member_epoch=self.epoch,
            previous_member_epoch=self.previous_epoch,
            state=self.state,
            assigned_partitions=assigned,
            partitions_pending_revocation=revoking,
        )

    @property
    def partitions(self) -> Partitions:
        """The partitions that the member may read."""
        return {topic_id: frozenset(epochs) for topic_id, epochs in self.assigned.items()}

    @property
    def owned(self) -> Partitions:
        """The partitions that no other member may read."""
        return {
            topic_id: frozenset((*self.assigned.get(topic_id, ()), *self.revoking.get(topic_id, ())))
            for topic_id in (*self.assigned, *self.revoking)
        }

    def is_reconciled(self, target_epoch: int) -> bool:
        """Return whether the member owns exactly its target."""
        return self.epoch == target_epoch and self.state == MemberState.STABLE

    def has_owned_since(self, epoch: int, topic_id: UUID, partition: int) -> bool:
        """Return whether the member has owned a partition without interruption since `epoch`."""
        return any(
            owned.get(topic_id, {}).get(partition, epoch + 1) <= epoch for owned in (self.assigned, self.revoking)
        )

    def is_still_revoking(self, reported: Partitions | None) -> bool:
        """Return whether the member may still read a partition that it must revoke."""
        return _overlaps(self.revoking, reported)


def reconcile(
    current: Assignment,
    target: Partitions,
    *,
    target_epoch: int,
    subscribed: Container[UUID],
    reported: Partitions | None,
    is_free: Callable[[UUID, int], bool],
) -> Assignment:
    """Return a member's next assignment.

    Args:
        subscribed: the topics of its subscription. The target may be older and include others.
        reported: the partitions that the member says it owns, or None if it did not say.
        is_free: whether no other member owns a partition.
    """
    if current.is_still_revoking(reported):
        kept = {topic_id: epochs for topic_id, epochs in current.assigned.items() if topic_id in subscribed}
        revoking = dict(current.revoking)
        for topic_id in current.assigned.keys() - kept:
            revoking[topic_id] = {**revoking.get(topic_id, {}), **current.assigned[topic_id]}
        return replace(current, assigned=kept, revoking=revoking)
    target = {topic_id: partitions for topic_id, partitions in target.items() if topic_id in subscribed}
    assigned, lost = _split(current.assigned, target)
    if _overlaps(lost, reported):
        return replace(current, state=MemberState.UNREVOKED_PARTITIONS, assigned=assigned, revoking=lost)
    state = MemberState.STABLE
    for topic_id, partitions in target.items():
        for partition in sorted(partitions.difference(assigned.get(topic_id, ()))):
            if is_free(topic_id, partition):
                assigned.setdefault(topic_id, {})[partition] = target_epoch
            else:
                state = MemberState.UNRELEASED_PARTITIONS
    return replace(current, epoch=target_epoch, state=state, assigned=assigned, revoking={})


def _split(owned: Owned, target: Partitions) -> tuple[dict[UUID, dict[int, int]], Owned]:
    """Split partitions into those that are in the target and those that are not."""
    kept: dict[UUID, dict[int, int]] = {}
    lost: dict[UUID, dict[int, int]] = {}
    for topic_id, epochs in owned.items():
        wanted = target.get(topic_id, frozenset())
        if staying := {partition: epoch for partition, epoch in epochs.items() if partition in wanted}:
            kept[topic_id] = staying
        if leaving := {partition: epoch for partition, epoch in epochs.items() if partition not in wanted}:
            lost[topic_id] = leaving
    return kept, lost


def _overlaps(owned: Owned, reported: Partitions | None) -> bool:
    return any(
        reported is None or not reported.get(topic_id, frozenset()).isdisjoint(epochs)
        for topic_id, epochs in owned.items()
    )


def stored_target(target: Partitions) -> MemberTarget:
    """Build the value of a target's record."""
    return MemberTarget(
        topic_partitions=tuple(
            TopicPartitions(topic_id=topic_id, partitions=tuple(sorted(partitions)))
            for topic_id, partitions in target.items()
        )
    )
