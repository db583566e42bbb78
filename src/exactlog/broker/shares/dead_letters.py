"""Writes one dead letter for each failed record of a share partition (KIP-1191).

The window and the dead-letter topic are different partitions, and not every commit engine writes two atomically. So a
batch of letters takes three commits:

1. The window stores an intent: the dead-letter partition and its current end.
2. The letters are appended there.
3. The window finishes their records and drops the intent.

After a crash or an error between 1 and 3, the outcome of 2 is unknown. The next attempt finds the intent, reads the
partition from that offset on, and finishes the records whose letters are there. Only the others are written again.
A transaction would not do, because readers with Kafka's default isolation level would also see its aborted attempts.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from itertools import islice

from exactlog.broker.coordinator.share_failures import LETTERS_AFTER_APPEND, LETTERS_BEFORE_APPEND
from exactlog.broker.handling.share_shard import ShareShard
from exactlog.broker.shares.dead_letter_topics import check_can_append, copies_jobs, dead_letter_topic, open_log
from exactlog.broker.shares.record_reads import read_chunk
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.codec.compression import Compression
from exactlog.core.group.share.dead_letter_format import (
    MESSAGES,
    DeadLetter,
    copy_of,
    decode_dead_letter,
    encode_dead_letter,
)
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.share_group_format import StoredIntent
from exactlog.core.group.share.window import ShareWindow
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog
from exactlog.storage.partition.waiters import await_callback

LETTERS_PER_BATCH_MAX = 500


class DeadLetterWriter:
    """One attempt to advance the dead letters of a window. Two attempts for a share partition must never overlap."""

    def __init__(self, shard: ShareShard, key: SharePartition, window: ShareWindow, source: Topic) -> None:
        self._shard = shard
        self._broker = shard.broker
        self._key = key
        self._window = window
        self._source = source
        self._origin = TopicPartition(source.name, key.partition)
        self._failures = shard.broker.groups.share_sessions.failures

    async def advance(self) -> None:
        """Resolve the intent of an earlier attempt, or else write a batch.

        Raises:
            KafkaError, DecodeError: the records continue to wait. The message says why.
        """
        if self._window.intent is not None:
            done = await self._find_written(self._window.intent)
        elif self._shard.config().errors_deadletterqueue_topic_name:
            done = await self._write_batch()
        else:
            done = self._give_up()
        await self._commit(lambda window: window.finish_failed(done))

    async def _commit(self, change: Callable[[ShareWindow], None]) -> None:
        if self._shard.machine.window(self._key) is not self._window:
            raise KafkaError(ErrorCode.NOT_COORDINATOR, "the group's offsets were reset or deleted")
        await self._shard.commit(partial(self._shard.machine.change_window, self._key, change))

    def _give_up(self) -> list[int]:
        """Log and return the waiting offsets of a group whose dead letters were turned off."""
        failed = self._window.failed()
        for each in failed:
            self._failures.log(self._key, each, gets_letters=False)
        return [offset for each in failed for offset in each.offsets]

    async def _find_written(self, intent: StoredIntent) -> list[int]:
        """Return the source offsets of the letters that an earlier attempt has stored."""
        topic = self._broker.topics.by_id(intent.topic_id)
        if topic is None:
            return []
        log = await open_log(self._broker, topic, intent.partition)
        written = []
        position = intent.offset
        end = log.high_watermark
        while position < end:
            records, position = await read_chunk(
                log, range(position, end), lambda record: bool(record.headers), self._broker.long_work
            )
            letters = filter(None, map(decode_dead_letter, records))
            written += [
                each.offset for each in letters if each.group_id == self._key.group_id and each.source == self._origin
            ]
        return written

    async def _write_batch(self) -> list[int]:
        """Store the letters of the first failed records, and return their source offsets."""
        # This is read before any pause, so that it is the setting whose permissions the next call checks.
        has_copies = copies_jobs(self._shard)
        topic = await dead_letter_topic(self._shard, self._source.name)
        index = self._key.partition % topic.partition_count
        log = await open_log(self._broker, topic, index)
        letters = await self._next_letters(has_copies=has_copies)
        if not letters:
            return []
        now_ms = self._broker.clock.now_ms()
        batch = await _first_batch([encode_dead_letter(letter, now_ms=now_ms) for letter in letters], topic)
        check_can_append(self._broker, topic, len(batch))
        # Pending appends may fail and free their offsets, so only the committed end is a safe lower bound.
        intent = StoredIntent(topic_id=topic.topic_id, partition=index, offset=log.high_watermark)
        await self._commit(lambda window: window.announce_letters(intent))
        LETTERS_BEFORE_APPEND.reach()
        count = await self._append(log, batch)
        LETTERS_AFTER_APPEND.reach()
        return [letter.offset for letter in letters[:count]]

    async def _next_letters(self, *, has_copies: bool) -> list[DeadLetter]:
        every = ((offset, each) for each in self._window.failed() for offset in each.offsets)
        failed = dict(islice(every, LETTERS_PER_BATCH_MAX))
        if not failed:  # they have just expired
            return []
        end = max(failed) + 1
        copies: dict[int, NewRecord] = {}
        if has_copies:
            log = await open_log(self._broker, self._source, self._key.partition)
            records, end = await read_chunk(
                log, range(min(failed), end), lambda record: record.offset in failed, self._broker.long_work
            )
            copies = {record.offset: copy_of(record) for record in records}
        return [
            DeadLetter(
                group_id=self._key.group_id,
                source=self._origin,
                offset=offset,
                delivery_count=each.delivery_count,
                message=MESSAGES[each.cause],
                copy=copies.get(offset),  # compaction may have removed the record
                topic_id=self._source.topic_id,
            )
            for offset, each in failed.items()
            if offset < end
        ]

    async def _append(self, log: PartitionLog, batch: bytearray) -> int:
        """Commit a batch, and return its number of records."""
        header = decode_header(batch)
        appended = log.append(header, memoryview(batch), now_ms=self._broker.clock.now_ms())
        if isinstance(appended, AppendRejected):
            raise KafkaError(appended.error_code, f"cannot append to {log.topic_partition}: {appended.message}")
        error = await await_callback(log.when_committed)
        if error is not ErrorCode.NONE:
            raise KafkaError(error, f"cannot append to {log.topic_partition}: {log.storage_error or error.name}")
        self._failures.letters.inc(header.record_count)
        return header.record_count


async def _first_batch(records: Sequence[NewRecord], topic: Topic) -> bytearray:
    """Encode the first records, as many as fit into a batch of the topic, and at least one."""
    bytes_max = topic.config.max_message_bytes
    batch = build_batch(records)
    while len(batch) > bytes_max and len(records) > 1:
        records = records[: len(records) // 2]
        batch = build_batch(records)
    if len(batch) > bytes_max:  # the job itself may have fitted only because its producer compressed it
        return await asyncio.to_thread(build_batch, records, compression=Compression.GZIP)
    return batch
