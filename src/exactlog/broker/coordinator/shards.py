"""Maps a coordinator's keys to shards, and loads each shard on first use.

A shard is one partition of the coordinator's internal topic. The topic is created on first use, and its partition count
never changes.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.broker.coordinator.loading import load_shard
from exactlog.broker.coordinator.machine import Machine
from exactlog.broker.coordinator.pending_records import KeepAllBuffer, RecordBuffer
from exactlog.broker.coordinator.shard_runner import ShardRunner, expect_no_effect
from exactlog.broker.timers import Timers
from exactlog.broker.topics.partition_lookup import closed_partitions, open_partitions
from exactlog.broker.topics.topic_registry import Stopped, Topic, TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.clock import Clock
from exactlog.core.model.coordinator_partition import coordinator_partition
from exactlog.core.model.decisions import Effect
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DecodeError, InvariantError, KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.partition.partition_log import PartitionLog

_logger = logging.getLogger(__name__)

_BACKGROUND_LOAD: Final = "unasked-load"

LOAD_WAIT_S: Final = 5.0
"""How long a request waits for its shard to load before it gets a retriable error."""

LOAD_RETRY_DELAY_MS: Final = 1_000
"""How long requests fail immediately after a failed load, before they trigger another attempt."""

BACKGROUND_LOAD_DELAY_MS: Final = 10_000
"""The delay before a failed shard is reloaded without any request, so that its transactions still time out.

It equals the default `check_interval_ms`.
"""


class LoadedShards[AnyMachine: Machine](Struct):
    """The result of loading all shards of a coordinator."""

    runners: list[ShardRunner[AnyMachine]]
    missing: dict[int, ErrorCode]
    """The error for each partition index whose shard is unavailable. See `Shards.load`."""


class Shards[AnyMachine: Machine]:
    """The shards of one coordinator. Used only on the event loop.

    Args:
        topic: the coordinator's internal topic.
        partition_count: the partition count with which to create the topic.
        config: returns the configuration with which to create the topic.
        make_machine: creates an empty state machine for a partition index.
        on_loaded: called when a shard has started, before it gets any request.
        on_dismissed: called when a started shard has resigned.
        make_buffer: creates a shard's record buffer.
        on_effect: executes the effects that the state machines decide.
        trim_delay_ms: how long the records before a log rewrite stay readable.
    """

    def __init__(
        self,
        *,
        topic: str,
        partition_count: int,
        config: Callable[[], TopicConfig],
        make_machine: Callable[[int], AnyMachine],
        topics: TopicRegistry,
        scheduler: CommitScheduler,
        timers: Timers,
        clock: Clock,
        new_topic_id: Callable[[], UUID],
        on_loaded: Callable[[ShardRunner[AnyMachine]], None] = lambda _: None,
        on_dismissed: Callable[[ShardRunner[AnyMachine]], None] = lambda _: None,
        on_effect: Callable[[Effect], None] = expect_no_effect,
        make_buffer: Callable[[], RecordBuffer] = KeepAllBuffer,
        trim_delay_ms: int = 0,
    ) -> None:
        self._topic = topic
        self._partition_count = partition_count
        self._config = config
        self._make_machine = make_machine
        self._topics = topics
        self._scheduler = scheduler
        self._timers = timers
        self._clock = clock
        self._new_topic_id = new_topic_id
        self._on_loaded = on_loaded
        self._on_dismissed = on_dismissed
        self._on_effect = on_effect
        self._make_buffer = make_buffer
        self._trim_delay_ms = trim_delay_ms
        self._runners: dict[int, ShardRunner[AnyMachine]] = {}
        self._count_found = 0
        """The topic's partition count as of the last load, or 0 before the first load."""
        self._loading: dict[int, asyncio.Task[ShardRunner[AnyMachine] | ErrorCode]] = {}
        self._not_loaded: set[int] = set()
        """The shards whose load failed within the last `LOAD_RETRY_DELAY_MS`."""
        self._making_topic = asyncio.Lock()
        self._is_resigned = False
        topics.when_deleted(self._on_topic_deleted)

    # --- finding and loading shards -----------------------------------------------------------------------------

    def partition_of(self, key: str) -> int | None:
        """Return the partition index of a key, or None if the topic does not exist yet."""
        topic = self._topics.by_name(self._topic)
        return None if topic is None else coordinator_partition(key, topic.partition_count)

    def write_error(self, key: str) -> str | None:
        """Return why the key's partition cannot be written, as on a full disk, or None if its last write succeeded."""
        index = self.partition_of(key)
        log = None if index is None else self._topics.partition(self._topic, index)
        if isinstance(log, PartitionLog):
            return log.storage_error
        return log.reason if isinstance(log, Stopped) else None

    def find(self, key: str) -> ShardRunner[AnyMachine] | None:
        """Return the key's shard if it is loaded and usable. Otherwise return None; the caller should use `load`."""
        count = self._count_found  # Every transactional request comes here, so this avoids calls.
        runner = self._runners.get(coordinator_partition(key, count) if count > 1 else 0)
        return runner if runner is not None and runner.is_usable else None

    def find_index(self, index: int) -> ShardRunner[AnyMachine] | None:
        """Like `find`, by partition index."""
        runner = self._runners.get(index)
        return runner if runner is not None and runner.is_usable else None

    async def load(self, key: str) -> ShardRunner[AnyMachine] | ErrorCode:
        """Return the key's shard, loading it if necessary, or the error for the client.

        The error is COORDINATOR_LOAD_IN_PROGRESS if loading is slow, COORDINATOR_NOT_AVAILABLE if it failed, and
        NOT_COORDINATOR if the broker is stopping.
        """
        try:
            topic = await self.ensure_topic()
        except KafkaError as error:
            _logger.error("cannot create the coordinator's topic for %s: %s", key, error)
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        return await self.load_index(coordinator_partition(key, topic.partition_count))

    async def load_index(self, index: int) -> ShardRunner[AnyMachine] | ErrorCode:
        """Like `load`, by partition index. The topic must exist."""
        if self._is_resigned:
            return ErrorCode.NOT_COORDINATOR
        runner = self.find_index(index)
        if runner is not None:
            return runner
        if index in self._not_loaded:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE
        task = self._loading.get(index) or self._begin_load(index)
        done, _ = await asyncio.wait([task], timeout=LOAD_WAIT_S)
        return task.result() if done else ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    async def load_each(self) -> LoadedShards[AnyMachine]:
        """Load as many shards as possible. The result is empty if the topic does not exist."""
        topic = self._topics.by_name(self._topic)
        loaded: LoadedShards[AnyMachine] = LoadedShards([], {})
        for index in range(0 if topic is None else topic.partition_count):
            found = await self.load_index(index)
            if isinstance(found, ErrorCode):
                loaded.missing[index] = found
            else:
                loaded.runners.append(found)
        return loaded

    async def load_all(self) -> list[ShardRunner[AnyMachine]] | ErrorCode:
        """Return all shards, or the error of the first one that is unavailable."""
        loaded = await self.load_each()
        return next(iter(loaded.missing.values()), loaded.runners)

    def _begin_load(self, index: int) -> asyncio.Task[ShardRunner[AnyMachine] | ErrorCode]:
        task = self._loading[index] = start_task(self._load(index))
        task.add_done_callback(lambda _: self._loading.pop(index, None))
        return task

    def runners(self) -> list[ShardRunner[AnyMachine]]:
        """Return the loaded shards, including any that are no longer usable."""
        return list(self._runners.values())

    async def ensure_topic(self) -> Topic:
        """Return the coordinator's topic, creating it if necessary.

        Raises:
            KafkaError: the topic could not be written to disk.
        """
        async with self._making_topic:
            found = self._topics.by_name(self._topic)
            if found is not None:
                return found
            return await self._topics.create(
                self._topic,
                partition_count=self._partition_count,
                config=self._config(),
                topic_id=self._new_topic_id(),
            )

    async def open_partition_of(self, key: str) -> TopicPartition:
        """Return the partition that stores a key's records, after trying to open it within the usual timeout.

        Raises:
            KafkaError: the topic could not be written to disk.
        """
        topic = await self.ensure_topic()
        found = TopicPartition(topic.name, coordinator_partition(key, topic.partition_count))
        closed = closed_partitions(self._topics, [found])
        if closed:
            await open_partitions(self._topics, closed)
        return found

    async def _load(self, index: int) -> ShardRunner[AnyMachine] | ErrorCode:
        broken = self._runners.pop(index, None)
        if broken is not None:
            self._dismiss(broken)
        await self._topics.open(self._topic, index)
        partition = self._topics.partition(self._topic, index)
        if not isinstance(partition, PartitionLog) or partition.failure is not None:
            return self._back_off(index)
        machine = self._make_machine(index)
        try:
            loaded = await load_shard(partition, machine, is_wanted=self._is_coordinating)
        except (DecodeError, DamageError, InvariantError, OSError) as error:
            _logger.critical("%s: cannot load the coordinator state: %s", partition.topic_partition, error)
            return self._back_off(index)
        except Exception:  # A bug in the state machine affects only this shard.
            _logger.critical("%s: cannot load the coordinator state", partition.topic_partition, exc_info=True)
            return self._back_off(index)
        if self._is_resigned:
            return ErrorCode.NOT_COORDINATOR
        runner = ShardRunner(
            partition,
            machine,
            scheduler=self._scheduler,
            timers=self._timers,
            clock=self._clock,
            on_effect=self._on_effect,
            on_broken=partial(self._schedule_background_load, index),
            buffer=self._make_buffer(),
            trim_delay_ms=self._trim_delay_ms,
        )
        topic = self._topics.by_name(self._topic)
        self._count_found = 0 if topic is None else topic.partition_count
        self._runners[index] = runner
        runner.start(loaded)
        self._on_loaded(runner)
        return runner

    def _is_coordinating(self) -> bool:
        return not self._is_resigned

    def _back_off(self, index: int) -> ErrorCode:
        """Record a failed load, and return the error for its requests."""
        self._not_loaded.add(index)
        self._timers.set((self, index), LOAD_RETRY_DELAY_MS, lambda: self._not_loaded.discard(index))
        self._schedule_background_load(index)
        return ErrorCode.COORDINATOR_NOT_AVAILABLE

    def _schedule_background_load(self, index: int) -> None:
        """Reload a shard after a delay, unless a request loads it first."""
        load = partial(self._load_in_background, index)
        self._timers.set((_BACKGROUND_LOAD, self, index), BACKGROUND_LOAD_DELAY_MS, load)

    def _load_in_background(self, index: int) -> None:
        exists = self._topics.by_name(self._topic) is not None and not self._is_resigned
        if exists and index not in self._loading and self.find_index(index) is None:
            _ = self._begin_load(index)

    # --- stopping -----------------------------------------------------------------------------------------------

    def resign(self) -> None:
        """Stop all shards permanently and fail their waiters."""
        self._is_resigned = True
        for runner in self._runners.values():
            self._dismiss(runner)

    def _on_topic_deleted(self, topic: Topic) -> None:
        if topic.name == self._topic:
            for runner in self._runners.values():
                self._dismiss(runner)
            self._runners.clear()

    def _dismiss(self, runner: ShardRunner[AnyMachine]) -> None:
        runner.resign()
        self._on_dismissed(runner)
