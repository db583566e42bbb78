"""A follower's topics and partitions. They are read-only, and advance when the leader's commit files arrive.

A partition is opened on first use. A task then reads each new version on a worker thread, and applies it on the event
loop. Readers therefore see the newest published version, and never the committed bytes after it.
After a compaction, and now and then to free memory, the partition is loaded again from the newest checkpoint.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable
from typing import Final

from exactlog.broker.topics.topic_registry import Topic, TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import collision_key
from exactlog.storage.catalog.catalog import CatalogTopic, TopicState
from exactlog.storage.partition.partition_log import DELETED, PartitionLog
from exactlog.storage.rate_limited_log import RateLimitedLog
from exactlog.storage.recovery.log_recovery import PublishedLog
from exactlog.storage.segments.lookup import bytes_between

_errors = RateLimitedLog(logging.getLogger(__name__), logging.ERROR)

_VERSIONS_PER_READ_MAX: Final = 16  # bounds the time for which applying them occupies the event loop
# Index rows and producers accumulate in memory until the partition is loaded again, from a newer checkpoint.
_RELOAD_VERSIONS: Final = 2_000
_RELOAD_BYTES: Final = 256 * 1024 * 1024
_LOAD_ATTEMPTS: Final = 3  # a load fails if the leader deletes a file that it was about to read


class _Feed:
    """The link between a partition's directory and its readers, from the start of its opening."""

    def __init__(self, key: TopicPartition, topic: Topic) -> None:
        self.key = key
        self.topic = topic
        self.has_changed = asyncio.Event()
        self.task: asyncio.Task[None] | None = None


class FollowedTopics(TopicRegistry):
    """A `TopicRegistry` for reads only. Its owner reports the changes that the member applies."""

    def load(self) -> None:
        self._feeds: dict[str, _Feed] = {}  # by directory name
        self._is_closed = False
        self.adopt(self._catalog.topics())

    def close(self) -> None:
        """Stop following. This does not wait for the threads, because they only read and a takeover must be quick."""
        self._is_closed = True
        self.close_partitions("this member no longer follows the leader")
        self._opening_threads.shutdown(wait=False)

    def adopt(self, entries: Iterable[CatalogTopic]) -> None:
        """Switch to the topics of a newer catalog."""
        live = {entry.topic_id: entry for entry in entries if entry.state is TopicState.LIVE}
        for topic in [topic for topic in self._by_id.values() if topic.topic_id not in live]:
            del self._by_name[topic.name], self._by_id[topic.topic_id.int], self._names_taken[collision_key(topic.name)]
            self.version += 1
        for entry in live.values():
            known = self.by_id(entry.topic_id)
            if known is None or (known.partition_count, known.overrides) != (entry.partition_count, entry.config):
                self._register(self._topic_of(entry))
        for name, feed in list(self._feeds.items()):
            if feed.topic.topic_id not in live:
                self.close_partition(name, DELETED)

    def on_published(self, directory_name: str) -> None:
        """Make an open partition read its new versions."""
        if (feed := self._feeds.get(directory_name)) is not None:
            feed.has_changed.set()

    def close_partitions(self, reason: str) -> None:
        """Close all partitions. They are opened again on their next use."""
        for name in list(self._feeds):
            self.close_partition(name, reason)

    def close_partition(self, directory_name: str, reason: str) -> None:
        """Close a partition if it is open or opening, and wake the readers that wait for it."""
        feed = self._feeds.pop(directory_name, None)
        if feed is None:
            return
        if feed.task is not None:
            feed.task.cancel()
        self._store.close_files(feed.key)
        if (partition := self._partitions.pop(feed.key, None)) is not None:
            partition.failure = reason
            partition.committed.notify()

    async def _open(self, key: TopicPartition) -> None:
        topic = self._by_name.get(key.topic)
        if topic is None or self._is_closed:
            return
        name = print_partition_directory_name(*key)
        feed = self._feeds[name] = _Feed(key, topic)  # first, so that no version is missed during the load
        opened = asyncio.get_running_loop().create_future()
        feed.task = start_task(self._follow(name, feed, lambda: opened.set_result(None)))
        await asyncio.wait([feed.task, opened], return_when=asyncio.FIRST_COMPLETED)

    async def _follow(self, name: str, feed: _Feed, on_opened: Callable[[], None]) -> None:
        """Open a partition, and keep it up to date until it is closed."""
        try:
            published, _ = await self._load(feed, since=None)
            partition = self._partitions[feed.key] = self._store.assemble(feed.key, published.log, feed.topic.config)
            on_opened()
            while True:
                await self._replay(feed, partition, published)
                published, added_bytes = await self._load(feed, since=partition.high_watermark)
                _advance(partition, published, added_bytes)
                self._store.close_files(feed.key)  # readers may have opened replaced segments during the load
        except Exception as error:  # noqa: BLE001  only this partition is affected, and its next use tries again
            _errors.log(name, f"cannot serve reads of {feed.key} on this follower: {error!r}")
            self.close_partition(name, str(error))

    async def _replay(self, feed: _Feed, partition: PartitionLog, published: PublishedLog) -> None:
        """Apply new versions until the partition must be loaded again."""
        log = published.log
        versions_max, bytes_max = log.replayed_versions + _RELOAD_VERSIONS, log.replayed_bytes + _RELOAD_BYTES
        while log.replayed_versions < versions_max and log.replayed_bytes < bytes_max:
            await feed.has_changed.wait()
            feed.has_changed.clear()
            try:
                versions = await self._on_thread(lambda: published.read_new(versions_max=_VERSIONS_PER_READ_MAX))
            except DamageError, OSError:  # retention may have overtaken this reader; corruption fails the load too
                return
            if versions is None:
                return
            if len(versions) == _VERSIONS_PER_READ_MAX:
                feed.has_changed.set()
            bytes_before, oldest = log.replayed_bytes, log.segments[:1]
            published.apply(versions)
            if log.segments[:1] != oldest:  # an open descriptor would keep a deleted file on the disk
                self._store.close_files(feed.key)
            _advance(partition, published, log.replayed_bytes - bytes_before)

    async def _load(self, feed: _Feed, *, since: int | None) -> tuple[PublishedLog, int]:
        """Load the newest version. Return it with the size of its batches from the offset `since` on."""
        config = self._by_id[feed.topic.topic_id.int].config

        def load() -> tuple[PublishedLog, int]:
            self._store.close_files(feed.key)  # the cache may hold files of a deleted topic with the same name
            published = self._store.load_published(feed.key, feed.topic.topic_id, config)
            log = published.log
            return published, 0 if since is None else bytes_between(log.segments, since, log.table.next_offset)

        for _ in range(_LOAD_ATTEMPTS - 1):
            try:
                return await self._on_thread(load)
            except DamageError, OSError:
                continue
        return await self._on_thread(load)

    async def _on_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._opening_threads, work)


def _advance(partition: PartitionLog, published: PublishedLog, added_bytes: int) -> None:
    log = published.log
    partition.committed.follow(log.table, log.producers, log.segments, added_bytes=added_bytes)
