"""The broker's topics, as the group coordinator's state machine reads them."""

from collections.abc import Callable, Iterable
from uuid import UUID

from msgspec import Struct

from exactlog.broker.coordinator.regex_matches import RegexMatches
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.group.assignors import TopicShape


class AssignableTopics(Struct, frozen=True):
    """Implements `TopicView`. Without `may_describe`, no topic is hidden."""

    registry: TopicRegistry
    matches: RegexMatches
    may_describe: Callable[[str], bool] | None = None

    @property
    def version(self) -> int:
        return self.registry.version

    def find(self, name: str) -> TopicShape | None:
        topic = self.registry.by_name(name)
        return None if topic is None else TopicShape(topic.topic_id, topic.partition_count)

    def name_of(self, topic_id: UUID) -> str | None:
        topic = self.registry.by_id(topic_id)
        return None if topic is None else topic.name

    def matching(self, regex: str) -> frozenset[str] | None:
        return self.matches.matching(regex)

    def hidden(self, names: Iterable[str]) -> frozenset[str]:
        if self.may_describe is None:
            return frozenset()
        return frozenset(name for name in names if not self.may_describe(name))
