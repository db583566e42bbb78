"""Delivers the events of all journals of a single-partition topic in log order."""

import asyncio
import re
from collections.abc import AsyncIterator, Collection
from typing import Final

from msgspec import Struct

from exactlog.client.ports import Client
from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.errors import HeadLost, JournalInputError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.validation import check_integer, names_of
from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.event_record import EventRecord, event_record_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.subscription_states import SubscriptionStates, committed_records

_CURSOR: Final = re.compile(r"([0-9]{1,19}):([0-9]{1,19})")
_TOPIC_POLL_S: Final = 0.5


class SubscribedEvent(Struct, frozen=True):
    """An event that a subscription delivers.

    Attributes:
        position: the offset of its append, which all events of that append share. To resume, use `cursor`.
        key_id: the id of its journal.
        record: the event.
    """

    position: int
    key_id: str
    record: EventRecord

    @property
    def cursor(self) -> str:
        """A text that identifies this event in its topic. `subscribe(after=cursor)` resumes with the next event."""
        return f"{self.position}:{self.record.seq_nr}"


class Subscription:
    """Delivers the events of a topic from a position on, except those that were purged before it started.

    Raises:
        JournalInputError: the position or the cursor is invalid, or both are given.
    """

    def __init__(
        self,
        parts: Parts,
        topic: str,
        *,
        from_position: int,
        after: str | None,
        types: Collection[type],
        tags: Collection[str],
    ) -> None:
        self._parts = parts
        self._topic = topic
        self._topic_partition = TopicPartition(topic, 0)
        self._from_position = check_integer(from_position, what="from_position")
        self._after_seq_nr = 0  # events up to this number are skipped in the append at `_from_position`
        if after is not None:
            cursor = _CURSOR.fullmatch(str(after))
            if cursor is None or from_position:
                raise JournalInputError(
                    f"cannot subscribe after {after!r}",
                    hint="pass the cursor of a SubscribedEvent as `after`, and omit from_position",
                )
            self._from_position, self._after_seq_nr = int(cursor[1]), int(cursor[2])
        self._types = tuple(types)
        self._tags = frozenset(names_of(tags, what="tags"))

    async def events(self, *, is_followed: bool) -> AsyncIterator[SubscribedEvent]:
        """Yield the events up to the current end of the topic, or forever if `is_followed`.

        Raises:
            JournalInputError: the topic has several partitions, or ends before the cursor.
            HeadLost: the first records of the topic were deleted.
            DecodeError: an action at or after the position cannot be decoded.
        """
        parts, topic_partition = self._parts, self._topic_partition
        if self._after_seq_nr:
            await self._check_cursor()
        while not await parts.views.topics.exists(self._topic):
            if not is_followed:
                return
            await asyncio.sleep(_TOPIC_POLL_S)
        count = await parts.client.partition_count(self._topic)
        if count != 1:
            raise JournalInputError(
                f"cannot subscribe to topic {self._topic}: it has {count} partitions, so its events have no one order",
                hint="subscribe to a topic with one partition",
            )
        end = await (parts.log.stable_end if is_followed else parts.log.end)(topic_partition)
        if log_start := await parts.log.start(topic_partition):
            raise self._trimmed(log_start)
        async with parts.brokers() as client:  # a separate client, because its fetches block the connection
            try:
                async with closing(self._events(client, end, is_followed=is_followed)) as events:
                    async for event in events:
                        yield event
            except OffsetOutOfRangeError as error:
                raise self._trimmed(error.oldest) from error

    def _trimmed(self, log_start: int) -> HeadLost:
        return HeadLost(
            f"cannot subscribe to topic {self._topic}: records before offset {log_start} were deleted",
            hint="a subscription needs the whole topic; keep retention.ms and retention.bytes at -1",
        )

    async def _check_cursor(self) -> None:
        """Reject a cursor past the end of the topic, because it would skip all events until the topic reaches it."""
        parts = self._parts
        end = await parts.log.end(self._topic_partition) if await parts.views.topics.exists(self._topic) else 0
        if self._from_position >= end:
            raise JournalInputError(
                f"cannot resume topic {self._topic} after an event at offset {self._from_position}: its end offset is "
                f"{end}",
                hint="the cursor belongs to another topic or log, or the topic was recreated; subscribe from the start",
            )

    async def _events(self, client: Client, end: int, *, is_followed: bool) -> AsyncIterator[SubscribedEvent]:
        states = SubscriptionStates(self._parts, client, self._topic_partition, end=end)
        start = min(self._from_position, end)
        async with closing(
            committed_records(client, self._topic_partition, start, None if is_followed else end)
        ) as records:
            async for record in records:
                action = decode_action(self._topic_partition, record) if record.offset >= self._from_position else None
                if action is not None and (first := await states.apply(action)) is not None:
                    for event in self._wanted_events(action, first):
                        yield event

    def _wanted_events(self, append: ActionRecord, first_seq_nr: int) -> list[SubscribedEvent]:
        if append.offset == self._from_position:
            first_seq_nr = max(first_seq_nr, self._after_seq_nr + 1)
        return [
            SubscribedEvent(append.offset, append.key.id, event)
            for row in rows_of(append)
            if row.seq_nr >= first_seq_nr and (not self._tags or self._tags & row.event.tags)
            for event in (event_record_of(row, self._parts.codec),)
            if not self._types or isinstance(event.event, self._types)
        ]
