"""Delivers the events of all journals of a single-partition topic in log order."""

import asyncio
import logging
import re
from collections.abc import AsyncIterator, Collection, Iterator
from contextlib import aclosing
from types import UnionType
from typing import Final, Union, get_args, get_origin

from msgspec import Struct

from exactlog.client.ports import Client, IsolationLevel, LogTruncatedError
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.erasure import Erased, erased_by
from exactlog.core.journal.errors import CursorMismatch, HeadLost, JournalInputError, UnreadableEventError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.validation import check_integer, check_items, check_topic, names_of
from exactlog.core.log.positions import (
    ORIGIN_PATTERN,
    PartitionHistory,
    ReadPosition,
    check_continuity,
    parse_origin,
    print_origin,
)
from exactlog.core.model.errors import NotFoundError, OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.encoding.typed_events import EventCodec, TypedEvents
from exactlog.journal.event_record import EventRecord, event_record_of, resembled_class
from exactlog.journal.log.closing import closing
from exactlog.journal.log.commit_markers import CommitMarker, CommitMarkers
from exactlog.journal.parts import Parts
from exactlog.journal.scans.subscription_states import SubscriptionStates

_log = logging.getLogger(__name__)

_CURSOR: Final = re.compile(r"([0-9]{1,19}):([0-9]{1,19})(" + ORIGIN_PATTERN + ")")
_TOPIC_POLL_S: Final = 0.5
_PLAIN_TYPES: Final = (dict, list, str, bytes, int, float, bool, type(None))


class SubscribedEvent(Struct, frozen=True):
    """An event that a subscription delivers.

    Attributes:
        position: the offset of its append, which all events of that append share. To resume, use `cursor`.
        key_id: the id of its journal.
        record: the event.
        log_cursor: the cursor as a subscription sets it.
    """

    position: int
    key_id: str
    record: EventRecord
    log_cursor: str = ""

    @property
    def cursor(self) -> str:
        """A text that identifies this event and its log. `subscribe(after=cursor)` resumes with the next event."""
        return self.log_cursor or f"{self.position}:{self.record.seq_nr}"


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
        erasures: bool = False,
        is_strict: bool = False,
    ) -> None:
        self._is_strict = is_strict
        self._warned_of: set[type] = set()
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
        self._types = _check_types(types, parts.codec)
        self._tags = frozenset(names_of(tags, what="tags"))

    async def events(self, *, is_followed: bool) -> AsyncIterator[SubscribedEvent]:
        """Yield the events up to the current end of the topic, or forever if `is_followed`.

        Raises:
            JournalInputError: the topic has several partitions.
            CursorMismatch: the topic was recreated or restored since the cursor was taken.
            HeadLost: records that the subscription needs were deleted.
            DecodeError: an action at or after the position cannot be decoded.
        """
        parts, topic_partition = self._parts, self._topic_partition
        if (self._cursor is not None or self._from_position) and not await parts.views.topics.exists(self._topic):
            self._check_position(PartitionHistory(topic_id=None, start_offset=0, end_offset=0))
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
        history = (await parts.client.describe_histories([topic_partition]))[topic_partition]
        self._check_position(history)
        async with parts.views.topics.ids.connect() as client:  # its own, because its fetches block the connection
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
        return HeadLost(
            f"cannot subscribe to topic {self._topic}: records before offset {log_start} were deleted",
            hint="keep retention.ms and retention.bytes at -1; to continue without these records, use a store that has "
            f"them and pass from_position={log_start}",
        )

    def _check_position(self, history: PartitionHistory) -> None:
        if self._cursor is not None and (change := check_continuity(self._cursor, history)) is not None:
            raise CursorMismatch(
                f"cannot resume the subscription to topic {self._topic}: {change.reason}",
                hint="rebuild what was derived from the events by subscribing from the start, or accept the loss with "
                f"from_position={change.resume.offset}",
            )
        if self._from_position > history.end_offset:
            raise CursorMismatch(
                f"cannot subscribe to topic {self._topic} from position {self._from_position}: the topic ends at "
                f"offset {history.end_offset}",
                hint="the position is wrong, or the topic was recreated or restored; to get only new events, pass "
                f"from_position={history.end_offset}",
            )
        if self._from_position < history.intact_from:
            raise self._trimmed(max(history.start_offset, history.compacted_end))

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
        records = client.consume(
            {topic_partition: Offset(max(history.start_offset, min(self._from_position, end)))},
            ends=None if is_followed else {topic_partition: Offset(end)},
            isolation=IsolationLevel.READ_COMMITTED,
        )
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
                action = decode_action(topic_partition, record) if record.offset >= self._from_position else None
                if action is not None and (first := await states.apply(action)) is not None:
                    if origin_of != (epoch, stable_end):
                        known = epoch if history.epochs and epoch >= 0 else None
                        position = ReadPosition(record.offset, history.topic_id, known, stable_end=stable_end)
                        origin, origin_of = print_origin(position), (epoch, stable_end)
                    for event in self.wanted_events(action, first, origin):
                        yield event

    def wanted_events(self, append: ActionRecord, first_seq_nr: int, origin: str) -> Iterator[SubscribedEvent]:
        """Yield the events to deliver for an action for which `SubscriptionStates.apply` returned a number."""
        if (erased := erased_by(append)) is not None:
            yield _erasure_event(append, erased, origin)
            return
        if append.offset == self._from_position:
            first_seq_nr = max(first_seq_nr, self._after_seq_nr + 1)
        for row in rows_of(append):
            if row.seq_nr < first_seq_nr or (self._tags and not self._tags & row.event.tags):
                continue
            cursor = _cursor_after(append, row.seq_nr) + origin
            try:
                record = event_record_of(
                    append.key, row, self._parts.codec, is_strict=self._is_strict, wanted=self._types
                )
            except UnreadableEventError as error:
                if self._is_of_another_type(row):
                    continue
                error.cursor = cursor
                error.hint += f"; or skip it with after={error.cursor!r}"
                raise
            if not self._types or isinstance(record.event, self._types):
                yield SubscribedEvent(append.offset, append.key.id, record, cursor)
            else:
                self._warn_if_renamed(record.event)

    def _warn_if_renamed(self, skipped: object) -> None:
        """Log a warning once. It cannot be an error, because a subscriber need not list the classes that it skips."""
        kind = resembled_class(self._parts.codec, skipped, None, self._types)
        if kind is not None and kind not in self._warned_of:
            self._warned_of.add(kind)
            _log.warning(
                "the subscription to topic %s skips events of an unlisted class that has the fields of %s; if that "
                "class was renamed, list its old name in __former_names__",
                self._topic,
                kind.__name__,
            )

    def _is_of_another_type(self, row: EventRow) -> bool:
        """Return True if an unreadable event certainly does not have one of the wanted types."""
        codec = self._parts.codec
        kind = codec.class_of(row.event.payload) if self._types and isinstance(codec, TypedEvents) else None
        return kind is not None and not issubclass(kind, self._types)


def _check_types(types: object, codec: EventCodec) -> tuple[type, ...]:
    """Return the classes to filter on. Reject one that the codec never returns, because it would match no event."""
    checked: list[type] = []
    for given in check_items(types, what="types"):
        for kind in get_args(given) if get_origin(given) in {Union, UnionType} else (given,):
            if not isinstance(kind, type):
                raise JournalInputError(f"each of types must be a class, not {kind!r:.80}")
            if type(codec) is TypedEvents and not any(issubclass(one, kind) for one in (*codec.classes, *_PLAIN_TYPES)):
                raise JournalInputError(
                    f"cannot subscribe to {kind.__name__} events: no event is decoded to that class",
                    hint=f"list it, or its subclasses, in Journals.open(events=[{kind.__name__}, ...])",
                )
            checked.append(kind)
    return tuple(checked)


def _erasure_event(action: ActionRecord, erased: Erased, origin: str) -> SubscribedEvent:
    record = EventRecord(
        seq_nr=0,
        event=erased,
        timestamp=action.timestamp_ms,
        partition=action.place.partition,
        offset=action.offset,
        origin=action.action.origin,
        version=action.action.version,
    )
    return SubscribedEvent(action.offset, action.key.id, record, f"{action.offset + 1}:0{origin}")


def _cursor_after(append: ActionRecord, seq_nr: int) -> str:
    """Return `OFFSET:SEQ_NR`. The cursor of an append's last event names the next offset, so the append may expire."""
    assert isinstance(append.action, Append)
    return f"{append.offset + 1}:0" if seq_nr == append.action.range.last else f"{append.offset}:{seq_nr}"
