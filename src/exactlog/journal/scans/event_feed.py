"""Turns the records of one partition into the events that a subscription or a projection delivers."""

import logging
from collections.abc import Collection, Iterator
from types import UnionType
from typing import Final, Union, get_args, get_origin

from msgspec import Struct

from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.erasure import Erased, erased_by
from exactlog.core.journal.errors import JournalInputError, UnreadableEventError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.projection_format import Progress
from exactlog.core.journal.validation import check_items, names_of
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.record_format import Record
from exactlog.journal.encoding.typed_events import EventCodec, TypedEvents
from exactlog.journal.event_record import EventRecord, event_record_of, resembled_class
from exactlog.journal.scans.subscription_states import Missed, SubscriptionStates

_log = logging.getLogger(__name__)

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


class Step(Struct):
    """An event to apply, or one that a projection must record as not applied.

    Attributes:
        event: the event, or None if it is filtered out, missed, or cannot be decoded.
        error: why it cannot be decoded, or why the last attempt to apply it failed.
        failures: the number of failed attempts.
        skipped: the name of its class, if that is filtered out or not listed.
        missed: why the event cannot be delivered.
        needs_newer_worker: whether its class is unknown here, and another worker handles it.
    """

    offset: int
    key_id: str
    seq_nr: int
    event: SubscribedEvent | None = None
    error: Exception | None = None
    failures: int = 0
    skipped: str | None = None
    missed: Missed | None = None
    needs_newer_worker: bool = False

    @property
    def is_unreadable(self) -> bool:
        return self.event is None and self.error is not None


class EventFeed:
    """Selects and decodes events.

    With `is_strict`, an event whose class seems renamed is unreadable, and skipped and missed events get steps too.

    Attributes:
        listed: the stored names of the classes that the codec knows.
        handled: those of them that are selected.
    """

    def __init__(self, codec: EventCodec, types: Collection[type], tags: Collection[str], *, is_strict: bool) -> None:
        self._codec = codec
        self._types = _check_types(types, codec)
        self._tags = frozenset(names_of(tags, what="tags"))
        self._is_strict = is_strict
        self._warned_of: set[type] = set()
        self.listed = self.handled = frozenset[str]()
        if isinstance(codec, TypedEvents):
            self.listed = codec.names_of((object,))
            self.handled = codec.names_of(self._types or (object,))

    async def steps(self, states: SubscriptionStates, record: Record, start: Progress, origin: str = "") -> list[Step]:
        """Apply the next record to `states`, and return its selected events after `start`. Cursors end in `origin`."""
        try:
            action = decode_action(states.topic_partition, record)
        except DecodeError as error:
            return [Step(record.offset, (record.key or b"").decode(errors="replace"), 0, error=error)]
        if action is None:
            return []
        first_seq_nr = await states.apply(action)
        is_delivered = first_seq_nr is not None
        if is_delivered and (erased := erased_by(action)) is not None:
            return [Step(action.offset, action.key.id, 0, _erasure_event(action, erased, origin))]
        from_seq_nr = first_seq_nr or 1
        if action.offset == start.position.offset:
            from_seq_nr = max(from_seq_nr, start.seq_nr + 1)
        steps = []
        if self._is_strict:
            missed = await states.missed(action, is_delivered=is_delivered, from_seq_nr=from_seq_nr)
            if missed is not None:
                steps.append(Step(action.offset, action.key.id, from_seq_nr, missed=missed))
        if not is_delivered:
            return steps
        try:
            return [*steps, *self._selected(action, from_seq_nr, origin)]
        except DecodeError as error:
            return [Step(action.offset, action.key.id, 0, error=error)]

    def _selected(self, append: ActionRecord, first_seq_nr: int, origin: str) -> Iterator[Step]:
        assert isinstance(append.action, Append)
        for row in rows_of(append):
            if row.seq_nr >= first_seq_nr:
                step = self.step_of(
                    append.key,
                    row,
                    cursor_after(append.offset, row.seq_nr, is_last=row.seq_nr == append.action.range.last) + origin,
                )
                if step is not None:
                    yield step

    def step_of(self, key: JournalKey, row: EventRow, cursor: str) -> Step | None:
        """Decode one event. Return None if it is filtered out, and that need not be recorded."""
        if self._tags and not self._tags & row.event.tags:
            return None
        offset = row.place.offset
        try:
            record = event_record_of(key, row, self._codec, is_strict=self._is_strict, wanted=self._types)
        except UnreadableEventError as error:
            if self._is_of_another_type(row):
                return None
            error.cursor = cursor
            error.hint += f"; or skip it with after={error.cursor!r}"
            return Step(offset, key.id, row.seq_nr, error=error)
        skipped = self._skipped_class(record.event)
        if not self._types or isinstance(record.event, self._types):
            return Step(offset, key.id, row.seq_nr, SubscribedEvent(offset, key.id, record, cursor), skipped=skipped)
        if skipped is not None:
            return Step(offset, key.id, row.seq_nr, skipped=skipped)
        self._warn_if_renamed(key.topic, record.event)
        return None

    def _skipped_class(self, event: object) -> str | None:
        """Return the name of an event's class if it is filtered out, or arrives as a `dict` among typed events."""
        codec = self._codec
        if not self._is_strict or not isinstance(codec, TypedEvents):
            return None
        if isinstance(event, self._types):
            return None
        if not self._types and (type(event) is not dict or codec.expects_dicts):
            return None
        return codec.class_name_of(event)

    def _warn_if_renamed(self, topic: str, skipped: object) -> None:
        """Log a warning once. It cannot be an error, because a subscriber need not list the classes that it skips."""
        kind = resembled_class(self._codec, skipped, None, self._types)
        if kind is not None and kind not in self._warned_of:
            self._warned_of.add(kind)
            _log.warning(
                "the subscription to topic %s skips events of an unlisted class that has the fields of %s; if that "
                "class was renamed, list its old name in __former_names__",
                topic,
                kind.__name__,
            )

    def _is_of_another_type(self, row: EventRow) -> bool:
        """Return True if an unreadable event certainly does not have one of the wanted types."""
        codec = self._codec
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


def cursor_after(offset: int, seq_nr: int, *, is_last: bool) -> str:
    """Return `OFFSET:SEQ_NR`. The cursor of an append's last event names the next offset, so the append may expire."""
    return f"{offset + 1}:0" if is_last else f"{offset}:{seq_nr}"
