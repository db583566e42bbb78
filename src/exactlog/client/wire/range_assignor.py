"""Kafka's `range` assignor: each member gets consecutive partitions of each topic that it subscribes to."""

from collections.abc import Mapping
from typing import Final

import msgspec

from exactlog.core.model.ids import TopicPartition

NAME: Final = "range"


class Candidate(msgspec.Struct, frozen=True):
    """A group member and its subscription."""

    member_id: str
    group_instance_id: str | None
    topics: frozenset[str]

    @property
    def rank(self) -> tuple[bool, str]:
        """The sort key: static members first, by instance id, then the others by member id."""
        is_dynamic = self.group_instance_id is None
        return is_dynamic, self.member_id if self.group_instance_id is None else self.group_instance_id


def assign_ranges(
    candidates: list[Candidate], partition_counts: Mapping[str, int]
) -> dict[str, tuple[TopicPartition, ...]]:
    """Return the partitions of each member id.

    Each topic's partitions are assigned in order to its subscribers, sorted by rank. If they do not divide evenly, the
    first members get one more. A missing topic has no partitions.
    """
    assigned: dict[str, list[TopicPartition]] = {candidate.member_id: [] for candidate in candidates}
    for topic, count in sorted(partition_counts.items()):
        subscribers = sorted(
            (member for member in candidates if topic in member.topics), key=lambda member: member.rank
        )
        first = 0
        for index, member in enumerate(subscribers):
            end = first + count // len(subscribers) + (index < count % len(subscribers))
            assigned[member.member_id] += [TopicPartition(topic, partition) for partition in range(first, end)]
            first = end
    return {member_id: tuple(topic_partitions) for member_id, topic_partitions in assigned.items()}
