"""Delivers the events of all journals of a single-partition topic in log order."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Final

from exactlog.client.ports import Client, ConsumedRecord, IsolationLevel, LogTruncatedError
from exactlog.core.journal.errors import CursorMismatch, HeadLost, JournalInputError
from exactlog.core.journal.projection_format import Progress
from exactlog.core.journal.validation import check_integer, check_topic
from exactlog.core.log.positions import (
    MISSING_PARTITION,
    ORIGIN_PATTERN,
    PartitionHistory,
    ReadPosition,
    check_continuity,
    check_position,
    parse_origin,
    print_origin,
)
from exactlog.core.model.errors import NotFoundError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.log.commit_markers import CommitMarker, CommitMarkers
from exactlog.journal.parts import Parts
from exactlog.journal.scans.event_feed import EventFeed, SubscribedEvent
from exactlog.journal.scans.subscription_states import SubscriptionStates

_CURSOR: Final = re.compile(r"([0-9]{1,19}):([0-9]{1,19})(" + ORIGIN_PATTERN + ")")
_TOPIC_POLL_S: Final = 0.5


class Subscription:
    """Delivers the events of a topic from a position on, except those that were purged before it started.

    Raises:
        JournalInputError: the position or the cursor is invalid, or both are given.
    """

    def __init__(
        self, parts: Parts, topic: str, feed: EventFeed, *, from_position: int, after: str | None, erasures: bool
    ) -> None:
        self._feed = feed
        self._reports_erasures = erasures
        self._parts = parts
        self._topic = check_topic(topic)
        self._topic_partition = TopicPartition(topic, 0)
        self._from_position = check_integer("from_position", from_position)
        self._after_seq_nr = 0  # events up to this number are skipped in the append at `_from_position`
        self._cursor: ReadPosition | None = None  # after the append that the cursor names
        if after is not None:
            cursor = _CURSOR.fullmatch(str(after))
            if cursor is None or from_position:
                raise JournalInputError(
                    f"cannot subscribe after {after!r}",
                    hint="pass the cursor of a SubscribedEvent as `after`, and omit from_position",
                )
            self._from_position, self._after_seq_nr = int(cursor[1]), int(cursor[2])
            self._cursor = parse_origin(cursor[3], offset=self._from_position + bool(self._after_seq_nr))
        self._position = self._from_position  # the first offset that is not delivered completely

    async def events(self, *, is_followed: bool) -> AsyncIterator[SubscribedEvent]:
        """Yield the events up to the current end of the topic, or forever if `is_followed`.

        Raises:
            JournalInputError: the topic has several partitions.
            CursorMismatch: the topic was recreated or restored since the cursor was taken.
            HeadLost: records that the subscription needs were deleted.
            DecodeError: an action at or after the position cannot be decoded.
        """
        parts, topic_partition = self._parts, self._topic_partition
        if (self._cursor is not None or self._from_position) and not await parts.topics.exists(self._topic):
            self._check_position(MISSING_PARTITION)
        while not await parts.topics.exists(self._topic):
            if not is_followed:
                return
            await asyncio.sleep(_TOPIC_POLL_S)
        count = await parts.client.partition_count(self._topic, may_create=False)
        if count != 1:
            raise JournalInputError(
                f"cannot subscribe to topic {self._topic}: it has {count} partitions, so its events have no one order",
                hint="subscribe to a topic with one partition",
            )
        end = await (parts.log.stable_end if is_followed else parts.log.end)(topic_partition)
        history = (await parts.client.describe_histories([topic_partition]))[topic_partition]
        self._check_position(history)
        async with parts.topics.ids.connect() as client:  # its own, because its fetches block the connection
            try:
                async with closing(self._events(client, history, end, is_followed=is_followed)) as events:
                    async for event in events:
                        yield event
            except OffsetOutOfRangeError as error:
                raise self._trimmed(error.oldest) from error
            except (LogTruncatedError, NotFoundError) as error:
                raise CursorMismatch(
                    f"cannot continue the subscription to topic {self._topic}: {error}",
                    hint="the topic was deleted or restored; open the journals again and resume from the last cursor "
                    "to see what is lost",
                ) from error

    def _trimmed(self, log_start: int) -> HeadLost:
        resume = f"pass from_position={log_start}" if log_start > self._position else "resume after the last cursor"
        return HeadLost(
            f"cannot subscribe to topic {self._topic}: records before offset {log_start} were deleted",
            hint="keep retention.ms and retention.bytes at -1; to continue without these records, use a store that has "
            f"them and {resume}",
        )

    def _check_position(self, history: PartitionHistory) -> None:
        change = self._cursor and check_continuity(self._cursor, history)
        change = change or check_position(ReadPosition(self._from_position), history, needs_every_record=True)
        if change is None:
            return
        if not change.kind.is_other_log:
            raise self._trimmed(change.resume.offset)
        raise CursorMismatch(
            f"cannot subscribe to topic {self._topic} from position {self._from_position}: {change.reason}",
            hint="if the position is right, rebuild what was derived from the events by subscribing from the start, or "
            f"accept the loss with from_position={change.resume.offset}",
        )

    async def _events(
        self, client: Client, history: PartitionHistory, end: int, *, is_followed: bool
    ) -> AsyncIterator[SubscribedEvent]:
        topic_partition = self._topic_partition
        states = SubscriptionStates(
            self._parts,
            client,
            topic_partition,
            end=end,
            intact_from=history.intact_from,
            erasures=self._reports_erasures,
        )
        first = max(history.start_offset, min(self._from_position, end))
        records = self._records(client, first, None if is_followed else end)
        start = Progress(ReadPosition(self._from_position), self._after_seq_nr)
        origin, origin_of = "", (-1, -1)  # the last origin, and its epoch and stable end
        last = CommitMarker(-1, -1)  # the last marker that an earlier record needs
        if self._cursor is not None and self._cursor.stable_end:
            last = CommitMarker(self._cursor.stable_end - 1, -1 if self._cursor.epoch is None else self._cursor.epoch)
        async with closing(records), aclosing(CommitMarkers(client, topic_partition)) as markers:
            async for found in records:
                record, epoch, stable_end = found.record, int(found.batch.leader_epoch), 0
                if found.batch.is_transactional:
                    last = max(last, await markers.of(found))
                if last.offset > record.offset:
                    epoch, stable_end = last.epoch, last.offset + 1
                if record.offset < self._from_position:
                    continue
                if origin_of != (epoch, stable_end):
                    known = epoch if history.epochs and epoch >= 0 else None
                    origin = print_origin(ReadPosition(record.offset, history.topic_id, known, stable_end=stable_end))
                    origin_of = (epoch, stable_end)
                for step in await self._feed.steps(states, record, start, origin):
                    if step.error is not None:
                        raise step.error
                    assert step.event is not None
                    yield step.event

    async def _records(self, client: Client, start: int, end: int | None) -> AsyncIterator[ConsumedRecord]:
        """Yield the committed records. Continue after a trim that has removed only markers from the position on."""
        topic_partition = self._topic_partition
        ends = None if end is None else {topic_partition: Offset(end)}
        while True:
            starts = {topic_partition: Offset(start)}
            records = client.consume(starts, ends=ends, isolation=IsolationLevel.READ_COMMITTED)
            try:
                async with closing(records):
                    async for found in records:
                        yield found
                        start = found.record.offset + 1
                        self._position = max(self._position, start)
            except OffsetOutOfRangeError as error:
                if error.oldest <= start or await self._parts.log.start(topic_partition) > self._position:
                    raise
                start = error.oldest
            else:
                return
