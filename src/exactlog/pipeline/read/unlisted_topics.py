"""Decides whether a topic in which a job has a position, and which a poll has omitted, is deleted or only hidden."""

from collections.abc import Callable, Collection, Mapping
from time import monotonic

from exactlog.client.denials import RECHECK_S, Visibility
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.source import Source


class UnlistedTopics:
    """The findings of one run. They are cached, because a job polls often, and the broker logs each denial."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._found: dict[str, tuple[Visibility, float]] = {}
        self._warned: set[str] = set()

    def note_listed(self, topics: Collection[str]) -> None:
        """Forget the findings about the topics that a poll has listed."""
        self._found = {topic: found for topic, found in self._found.items() if topic not in topics}
        self._warned.difference_update(topics)

    def find(self, source: Source, topic: str, topic_id: str | None) -> Visibility:
        """Request a topic directly. It is `VISIBLE` if its permission has returned since the poll."""
        if not isinstance(source, BrokerSource):
            return Visibility.DELETED
        if topic not in self._found or monotonic() >= self._found[topic][1]:
            self._found[topic] = source.find_visibility({topic: topic_id})[topic], monotonic() + RECHECK_S
        return self._found[topic][0]

    def warn_of_hidden(self, source: Source, topic_ids: Mapping[str, str | None], *, effect: str) -> None:
        """Warn of each of these unlisted topics that is not deleted, once for as long as it stays unlisted."""
        for topic in sorted(topic_ids.keys() - self._warned):
            if (visibility := self.find(source, topic, topic_ids[topic])) is not Visibility.DELETED:
                self._warned.add(topic)
                self._warn(f"{visibility.explain(topic)}, so {effect}")
