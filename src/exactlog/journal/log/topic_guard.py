"""Decides whether a topic may be read or written as an event journal, and creates missing topics for writers."""

import asyncio
import logging
import time
from collections import defaultdict
from typing import Final

from exactlog.client.ports import Client
from exactlog.client.replication import check_replicas, check_replication_factor
from exactlog.core.journal.errors import JournalInputError, StoreMismatch
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.store_binding import TopicInfo, check_topic_id, checked_topic, describe, store_ahead
from exactlog.journal.store_ports import JournalStore

_log = logging.getLogger(__name__)

NEVER_EXPIRE: Final = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1"}
_RECHECK_S: Final = 60.0
"""How long a check is trusted. A topic can be recreated while the program runs."""


class _Topic:
    """A topic that has passed the checks.

    Attributes:
        is_journal: whether its first records are all actions. None while it is empty and no write was requested.
    """

    def __init__(self, info: TopicInfo, *, is_journal: bool | None) -> None:
        self.info = info
        self.is_journal = is_journal
        self.checked_at = time.monotonic()
        self.has_warned = False

    @property
    def is_compacted(self) -> bool:
        return "compact" in (self.info.configs.get("cleanup.policy") or "")


class TopicGuard:
    """Checks each topic on first use, and again every minute while it is in use."""

    def __init__(self, client: Client, log: ActionLog, store: JournalStore, *, replication_factor: int | None) -> None:
        self._client = client
        self._log = log
        self._store = store
        self._replication_factor = check_replication_factor(replication_factor)
        self._topics: dict[str, _Topic] = {}
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        # Topics that changed identity while in use. The caches describe the old topic, so the failure is permanent.
        self._replaced: dict[str, StoreMismatch] = {}

    async def exists(self, name: str) -> bool:
        """Check a topic for reading, and return whether it exists. Raises `StoreMismatch`."""
        return await self._checked(name, is_write=False) is not None

    async def prepare_write(self, name: str) -> None:
        """Check a topic for writing, and create it if it is missing.

        Raises:
            JournalInputError: the topic is compacted.
            StoreMismatch: the store does not belong to this log.
        """
        topic = await self._checked(name, is_write=True)
        assert topic is not None, "a missing topic is created"
        if topic.is_compacted:
            raise JournalInputError(
                f"cannot write journals to topic {name}: its cleanup.policy is compact, so the broker would keep only "
                "the last record of each journal",
                hint="use another topic, or set cleanup.policy=delete on this one",
            )
        if topic.is_journal is None:
            topic.is_journal = True
        self._warn_of_retention(topic)

    async def verify(self, name: str) -> None:
        """Check a topic again now. Raises `StoreMismatch`."""
        async with self._locks[name]:
            await self._check(name, is_write=False)

    async def bind_store(self, name: str) -> None:
        """Record the id of a checked topic in the store. Call it before writing a snapshot. Raises `StoreMismatch`."""
        await check_topic_id(self._store, name, self._topics[name].info.topic_id, record=True)

    def allows_marks(self, name: str) -> bool:
        """Return whether a read may write a mark. A mark has no value, so to other consumers it is a tombstone."""
        topic = self._topics[name]
        return bool(topic.is_journal) and not topic.is_compacted

    def rewound(self, topic_partition: TopicPartition, offset: int, end: int) -> StoreMismatch:
        """Record that a partition no longer has an offset that was read from it, and return the error to raise."""
        return self._replaced.setdefault(topic_partition.topic, store_ahead(topic_partition, offset, end))

    async def _checked(self, name: str, *, is_write: bool) -> _Topic | None:
        if name in self._replaced:
            raise self._replaced[name].with_traceback(None)
        if not self._is_fresh(name):
            async with self._locks[name]:
                if not self._is_fresh(name):
                    await self._check(name, is_write=is_write)
        return self._topics.get(name)

    def _is_fresh(self, name: str) -> bool:
        return name in self._topics and time.monotonic() - self._topics[name].checked_at < _RECHECK_S

    async def _check(self, name: str, *, is_write: bool) -> None:
        info = await checked_topic(self._client, self._store, name)
        topic = self._topics.get(name)
        if topic is not None:
            if info is None or info.topic_id != topic.info.topic_id:
                error = StoreMismatch(
                    f"topic {name} was deleted or recreated while the journals were open",
                    hint="reopen the journals, with a new store if the topic is meant to start empty",
                )
                # A broker with outdated metadata may omit the topic. If it returns, its id is compared again.
                if info is not None or topic.info.topic_id is None:
                    self._replaced[name] = error
                raise error
            topic.info, topic.checked_at = info, time.monotonic()
            return
        if info is not None:
            topic = _Topic(info, is_journal=await self._log.holds_actions(name, info.partition_count))
            await check_replicas(self._client, name)
        elif is_write:
            await create_topic(self._client, name, replication_factor=self._replication_factor)
            topic = _Topic(await describe(self._client, name), is_journal=True)
            await check_topic_id(self._store, name, topic.info.topic_id, record=False)
        else:
            return
        self._topics[name] = topic
        if topic.is_journal:
            self._warn_of_retention(topic)

    def _warn_of_retention(self, topic: _Topic) -> None:
        if not topic.has_warned:
            topic.has_warned = True
            warn_of_retention(topic.info)


async def create_topic(client: Client, name: str, *, replication_factor: int, partition_count: int = -1) -> None:
    """Create a topic whose records never expire, unless another client has just created it."""
    try:
        await client.create_topic(
            name, partition_count=partition_count, replication_factor=replication_factor, configs=NEVER_EXPIRE
        )
    except KafkaError as error:
        if error.error_code is not ErrorCode.TOPIC_ALREADY_EXISTS:
            raise
        await client.partition_count(name)  # waits until the broker's metadata lists the new topic


def warn_of_retention(topic: TopicInfo) -> None:
    """Log a warning if the broker deletes old records of a topic."""
    limits = [
        f"{key}={value}"
        for key in ("retention.ms", "retention.bytes")
        if (value := topic.configs.get(key)) is not None and not value.startswith("-")
    ]
    if limits:
        _log.warning(
            "topic %s has %s: events that expire before they are replicated are lost, and a new store or a "
            "subscription cannot start once any have expired; set retention.ms and retention.bytes to -1 to keep them",
            topic.name,
            " and ".join(limits),
        )
