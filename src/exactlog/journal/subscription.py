"""Delivers the events of all journals of a single-partition topic in log order."""

import asyncio
import re
from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from typing import Final

from msgspec import Struct

from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append, Purge
from exactlog.core.journal.errors import HeadLost, JournalInputError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.journal.validation import check_integer, names_of
from exactlog.core.model.errors import DecodeError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.event_record import EventRecord, event_record_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts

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

    Whether an append took effect depends on the actions before it, and whether it is purged on those after it. So the
    first pass reads the action headers of the whole topic, and the second pass delivers from the position on. Both keep
    the state of every journal in memory, about 200 bytes each.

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
        self._states: dict[str, JournalState] = {}
        self._purged_at: dict[str, int] = {}  # offset of each journal's last purge that took effect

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
        async with parts.brokers() as client:  # a separate client, because its fetches block the connection
            try:
                start = await self._scan_ahead(client, end)
                async with closing(self._records(client, start, None if is_followed else end)) as records:
                    async for record in records:
                        for event in self._take(record):
                            yield event
            except OffsetOutOfRangeError as error:
                raise HeadLost(
                    f"cannot subscribe to topic {self._topic}: records before offset {error.oldest} were deleted",
                    hint="a subscription needs the whole topic; keep retention.ms and retention.bytes at -1",
                ) from error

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

    async def _scan_ahead(self, client: Client, end: int) -> int:
        """Find the purges before `end`. Return the offset of the second pass, and keep the states at that offset."""
        start = min(self._from_position, end)
        async for record in self._records(client, 0, start):
            self._fold(self._states, record)
        states = dict(self._states)
        async for record in self._records(client, start, end):
            self._fold(states, record)
        return start

    def _fold(self, states: dict[str, JournalState], record: Record) -> None:
        with suppress(DecodeError):  # the second pass raises it, unless the caller starts after this record
            action = decode_action(self._topic_partition, record)
            if action is not None:
                before = _apply(states, action)
                if isinstance(action.action, Purge) and action.action.expect.holds(before):
                    self._purged_at[action.key.id] = action.offset

    async def _records(self, client: Client, start: int, end: int | None) -> AsyncIterator[Record]:
        if end is not None and start >= end:
            return
        records = client.consume(
            {self._topic_partition: Offset(start)},
            ends=None if end is None else {self._topic_partition: Offset(end)},
            isolation=IsolationLevel.READ_COMMITTED,
        )
        async with closing(records):
            async for found in records:
                yield found.record

    def _take(self, record: Record) -> list[SubscribedEvent]:
        if record.offset < self._from_position:
            self._fold(self._states, record)
            return []
        action = decode_action(self._topic_partition, record)
        if action is None:
            return []
        before = _apply(self._states, action)
        append, key_id = action.action, action.key.id
        is_purged = record.offset < self._purged_at.get(key_id, 0)
        if not isinstance(append, Append) or is_purged or not append.expect.holds(before):
            return []
        first = next_free_seq_nr(before)
        if record.offset == self._from_position:
            first = max(first, self._after_seq_nr + 1)
        return [
            SubscribedEvent(record.offset, key_id, event)
            for row in rows_of(action)
            if row.seq_nr >= first and (not self._tags or self._tags & row.event.tags)
            for event in (event_record_of(row, self._parts.codec),)
            if not self._types or isinstance(event.event, self._types)
        ]


def _apply(states: dict[str, JournalState], action: ActionRecord) -> JournalState | None:
    """Apply an action to the state of its journal, and return the state before it."""
    before = states.get(action.key.id)
    after = apply_action(before, action)
    if after is None:
        states.pop(action.key.id, None)
    else:
        states[action.key.id] = after
    return before
