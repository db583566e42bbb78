"""The topics that a group coordinator assigns. The classic protocol names them, and the consumer protocol uses ids."""

from collections.abc import Iterable
from typing import Protocol
from uuid import UUID

from exactlog.core.group.assignors import Partitions, TopicShape
from exactlog.core.model.ids import TopicPartition


class TopicView(Protocol):
    """The broker's topics, as the sender of one heartbeat sees them."""

    @property
    def version(self) -> int:
        """A number that changes whenever a topic is created, grown or deleted."""

    def find(self, name: str) -> TopicShape | None:
        """Return a topic if it exists, regardless of authorization."""

    def name_of(self, topic_id: UUID) -> str | None:
        """Return a topic's name if it exists."""

    def matching(self, regex: str) -> frozenset[str] | None:
        """Return all topics that match, regardless of authorization, or None if they are not known yet."""

    def hidden(self, names: frozenset[str]) -> frozenset[str]:
        """Return those of `names` that the sender may not describe."""


def by_topic_id(partitions: Iterable[TopicPartition], topics: TopicView) -> Partitions:
    """Group partitions by topic id, without those that do not exist."""
    found: dict[UUID, set[int]] = {}
    for name, index in partitions:
        shape = topics.find(name)
        if shape is not None and 0 <= index < shape.partition_count:
            found.setdefault(shape.topic_id, set()).add(index)
    return {topic_id: frozenset(indexes) for topic_id, indexes in found.items()}


def by_topic_name(partitions: Partitions, topics: TopicView) -> list[TopicPartition]:
    """List partitions in order, without those of deleted topics."""
    found: list[TopicPartition] = []
    for topic_id, indexes in partitions.items():
        if (name := topics.name_of(topic_id)) is not None:
            found += (TopicPartition(name, index) for index in indexes)
    return sorted(found)
