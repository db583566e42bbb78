"""Appends to the topic `_schemas`, and replays its committed records into the registry's state."""

import asyncio
import logging
from asyncio.tasks import sleep
from collections.abc import Callable, Sequence
from typing import Final
from uuid import UUID

from exactlog.broker.topics.partition_lookup import offline_reason
from exactlog.broker.topics.topic_registry import Topic, TopicRegistry
from exactlog.client.wire.fetched_batches import visible_batches
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, KafkaError, OutcomeUnknownError, UnavailableError
from exactlog.core.model.ids import Offset
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.core.protocol.messages.fetch import AbortedTransaction
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.schemas.schemas_format import Entry
from exactlog.core.schemas.state import RegistryState
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog
from exactlog.storage.partition.waiters import await_callback
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)
_warnings = RateLimitedLog(_logger, logging.WARNING)

_CHUNK_BYTES: Final = 128 * 1024  # bounds the time for which the replay occupies the event loop
_COMMIT_TIMEOUT_S: Final = 10
_COMPACTED: Final = {"cleanup.policy": "compact"}


class SchemaLog:
    """The topic of one broker. Use it on the event loop.

    Attributes:
        loaded: the state once the whole topic has been replayed. On a leader it then stays current, because only
            `append` writes to the topic.
    """

    def __init__(
        self,
        topics: TopicRegistry,
        clock: Clock,
        *,
        defaults: Callable[[], TopicConfig],
        new_topic_id: Callable[[], UUID],
    ) -> None:
        self.loaded: RegistryState | None = None
        self._topics = topics
        self._clock = clock
        self._defaults = defaults
        self._new_topic_id = new_topic_id
        self._state = RegistryState()
        self._log: PartitionLog | None = None
        self._position = 0
        self._replaying = asyncio.Lock()

    async def adopt(self) -> None:
        """Turn retention off for a topic that was created while the registry was off."""
        topic = self._topics.by_name(SCHEMAS_TOPIC)
        if topic is not None and not topic.overrides.items() >= _COMPACTED.items():
            await self._topics.alter_config(topic, lambda now: self._config({**now.overrides, **_COMPACTED}))
            _logger.warning("set cleanup.policy=compact on %s, because retention would delete schemas", SCHEMAS_TOPIC)

    async def ensure_topic(self) -> Topic:
        """Return the topic, after creating it if necessary."""
        if self._topics.by_name(SCHEMAS_TOPIC) is None:
            try:
                config = self._config(_COMPACTED)
                await self._topics.create(
                    SCHEMAS_TOPIC, partition_count=1, config=config, topic_id=self._new_topic_id()
                )
            except KafkaError as error:
                if error.error_code is not ErrorCode.TOPIC_ALREADY_EXISTS:
                    raise
        topic = self._topics.by_name(SCHEMAS_TOPIC)
        assert topic is not None
        return topic

    async def current(self) -> RegistryState:
        """Replay the new committed records, and return the state.

        Raises:
            UnavailableError: the topic cannot be used at the moment.
            DamageError, DecodeError, OSError: it cannot be read.
        """
        async with self._replaying:
            if self._topics.by_name(SCHEMAS_TOPIC) is not None:
                log = await self._open()
                if log is not self._log:  # the first use, or a follower has opened the partition again
                    self._log, self._state, self._position, self.loaded = log, RegistryState(), 0, None
                while (start := max(self._position, log.log_start_offset)) < log.last_stable_offset:
                    self._replay(log, start)
                    await sleep(0)
                if log.last_stable_offset < log.high_watermark:  # it began while the registry was off
                    raise UnavailableError(f"{SCHEMAS_TOPIC} has an open transaction, which must end first")
                if self._state.keys_with_rules:  # Without its rules, a producer would stop encrypting its fields.
                    key = min(self._state.keys_with_rules).decode(errors="replace")
                    raise UnavailableError(
                        f"{SCHEMAS_TOPIC} has a rule set, which this registry cannot serve, in the record {key}",
                        hint="Start the broker without schema.registry.enable. Keep the registry that wrote the topic, "
                        "or use it to delete every version and setting with a rule set permanently.",
                    )
            self.loaded = self._state
            return self._state

    async def settled(self) -> RegistryState:
        """Return the state after all earlier appends, including one that has timed out. A change must start with it."""
        if self._log is not None:
            try:
                await self._wait_for_commit(self._log)
            except TimeoutError:
                raise UnavailableError(f"an earlier write to {SCHEMAS_TOPIC} is not committed yet") from None
        return await self.current()

    async def append(self, entries: Sequence[Entry]) -> None:
        """Commit records atomically, and replay them. The caller must not append concurrently.

        Raises:
            KafkaError, UnavailableError: nothing was written.
            OutcomeUnknownError: the records may still be committed.
        """
        await self.ensure_topic()
        await self.current()
        log, now_ms = await self._open(), self._clock.now_ms()
        batch = build_batch([NewRecord(value, key, (), now_ms) for key, value in entries])
        appended = log.append(decode_header(batch), memoryview(batch), now_ms=now_ms)
        if isinstance(appended, AppendRejected):
            raise KafkaError(appended.error_code, f"cannot write to {SCHEMAS_TOPIC}: {appended.message}")
        try:
            error = await self._wait_for_commit(log)
        except TimeoutError:
            raise OutcomeUnknownError(f"the write to {SCHEMAS_TOPIC} is not committed yet, but may be later") from None
        if error is not ErrorCode.NONE:
            raise KafkaError(error, f"cannot write to {SCHEMAS_TOPIC}: {log.storage_error or error.name}")
        await self.current()

    async def _wait_for_commit(self, log: PartitionLog) -> ErrorCode:
        async with asyncio.timeout(_COMMIT_TIMEOUT_S):
            return await await_callback(log.when_committed)

    async def _open(self) -> PartitionLog:
        topic = self._topics.by_name(SCHEMAS_TOPIC)
        if topic is not None and topic.partition_count > 1:
            raise UnavailableError(
                f"{SCHEMAS_TOPIC} has {topic.partition_count} partitions, but a registry's topic has one",
                hint="Start the broker without schema.registry.enable, and delete that topic if nothing needs it.",
            )
        await self._topics.open(SCHEMAS_TOPIC, 0)
        log = self._topics.open_partition(SCHEMAS_TOPIC, 0)
        if log is None or log.failure is not None:
            reason = offline_reason(self._topics, SCHEMAS_TOPIC, 0) or "it cannot be opened"
            raise UnavailableError(f"{SCHEMAS_TOPIC} is offline: {reason}")
        return log

    def _replay(self, log: PartitionLog, start: int) -> None:
        """Apply one chunk of the committed records."""
        end: int = log.last_stable_offset
        content = log.committed.read(start, end_offset=end, bytes_max=_CHUNK_BYTES, at_least_one_batch=True)
        if len(content):  # otherwise compaction has removed the rest
            end = min(end, log.committed.end_of_batches(start, content))
            aborted = [
                AbortedTransaction(producer_id=each.producer_id, first_offset=each.first_offset)
                for each in log.committed.aborted_transactions(Offset(start), Offset(end))
            ]
            for _, records in visible_batches(
                content,
                aborted,
                topic_partition=log.topic_partition,
                from_offset=Offset(start),
                isolation=IsolationLevel.READ_COMMITTED,
            ):
                for record in records:
                    try:
                        self._state.apply(record.key, record.value)
                    except DecodeError as error:
                        _warnings.log("malformed", f"skipped offset {record.offset} of {SCHEMAS_TOPIC}: {error}")
        self._position = end

    def _config(self, overrides: dict[str, str]) -> TopicConfig:
        config = validate_topic_config(overrides, defaults=self._defaults())
        assert isinstance(config, TopicConfig)
        return config
