"""Keeps all clients of one `Journals` on the topics that it has checked.

A client otherwise follows a name to whichever topic has it now. A fetch or a write would then continue in a recreated
topic, at offsets and with states that belong to the old one.
"""

from uuid import UUID

from exactlog.client.ports import Client
from exactlog.core.journal.errors import StoreMismatch
from exactlog.journal.log.brokers import Connect


class TopicIds:
    """The id of each topic in use.

    Attributes:
        replaced: the error of each topic that has changed. It is permanent, because the caches describe the old topic.
    """

    def __init__(self, brokers: Connect) -> None:
        self.replaced: dict[str, StoreMismatch] = {}
        self._brokers = brokers
        self._ids: dict[str, UUID] = {}

    def connect(self) -> Client:
        """Create a client whose requests raise `StoreMismatch` instead of reaching a recreated topic."""
        client = self._brokers()
        client.check_topic_ids_with(self._rejection)
        return client

    def pin(self, name: str, topic_id: UUID | None) -> None:
        """Accept only this id for a topic from now on. None means that the broker has no ids."""
        if topic_id is not None:
            self._ids.setdefault(name, topic_id)

    def _rejection(self, name: str, topic_id: UUID) -> StoreMismatch | None:
        if self._ids.get(name, topic_id) == topic_id:
            return None
        self.replaced.setdefault(name, recreated(name))
        return recreated(name)


def recreated(name: str) -> StoreMismatch:
    """Build the error for a topic that is no longer the one that the open journals have used."""
    return StoreMismatch(
        f"topic {name} was deleted or recreated while the journals were open",
        hint="reopen the journals, with a new store if the topic is meant to start empty",
    )
