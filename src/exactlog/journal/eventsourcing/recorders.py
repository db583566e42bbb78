"""The `eventsourcing` library's recorders, implemented on journals.

Each insert commits the aggregates' events, their copies in the notification log and the tracking record in one
transaction, which concurrent inserts share. An aggregate's versions must increase: a version that is not above its last
one is rejected.
"""

import logging
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    DataError,
    IntegrityError,
    Notification,
    ProcessRecorder,
    Recorder,
    StoredEvent,
    Subscription,
    Tracking,
    TrackingRecorder,
)

from exactlog.client.arguments import check_names
from exactlog.core.journal.events import Event
from exactlog.core.journal.keys import check_seq_nr
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.journal.payload import BinaryPayload
from exactlog.core.journal.validation import NAME_BYTES_MAX, check_text
from exactlog.core.model.errors import DecodeError, ExactlogError
from exactlog.journal.append.appender import Draft
from exactlog.journal.blocking import BlockingTransaction
from exactlog.journal.event_record import Envelope, EventRecord
from exactlog.journal.eventsourcing.insert_queue import Insert
from exactlog.journal.eventsourcing.notification_format import decode_notification, encode_notification
from exactlog.journal.eventsourcing.persistence_errors import persistence_errors
from exactlog.journal.eventsourcing.recorded_topic import EVENTS, NOTIFICATIONS, RESERVED, RecordedTopic
from exactlog.journal.eventsourcing.subscription import JournalSubscription
from exactlog.journal.operations import JournalTransaction

_log = logging.getLogger(__name__)

_APPEND_BYTES_MAX: Final = 512 * 1024
"""The limit for the events in one record. By default, brokers accept records of about 1 MiB."""
_EVENT_BYTES: Final = 80
"""The most that an event's framing, numbers and UUID add to a record."""

_LOOK_BACK_GROWTH: Final = 16
_TRACKINGS_KEPT_MAX: Final = 1_000


class _JournalRecorder(Recorder):
    """Base class of the recorders.

    Attributes:
        recorded: the application's topic.
    """

    def __init__(self, recorded: RecordedTopic) -> None:
        self.recorded = recorded


class JournalAggregateRecorder(_JournalRecorder, AggregateRecorder):
    """Records each aggregate's events in its own journal.

    Args:
        recorded: the application's topic.
        purpose: "events", or another purpose such as "snapshots", which gets separate journals.
    """

    def __init__(self, recorded: RecordedTopic, *, purpose: str = EVENTS) -> None:
        super().__init__(recorded)
        self._prefix = "" if purpose == EVENTS else f"{RESERVED}{purpose}/"
        self._inserts = recorded.new_insert_queue()

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:  # noqa: ANN401
        """Record events atomically.

        Raises:
            IntegrityError: one of the versions, or a later version of its aggregate, is already recorded.
            PersistenceError: see `persistence_errors`.
        """
        self._insert(stored_events, **kwargs)
        return None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        """Return an aggregate's events, including unreplicated ones."""
        first = 1 if gt is None else max(1, gt + 2)
        last = None if lte is None else lte + 1
        if (last is not None and last < first) or (limit is not None and limit < 1):
            return []
        key_id = self._key_id(originator_id)
        if desc:
            events = self._last_of(key_id, first=first, last=last, limit=limit)
        else:
            events = self.recorded.aggregate_events(key_id, first=first, last=last, limit=limit)
        with persistence_errors():
            return [_stored_event(originator_id, event) for event in events]

    def _insert(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> list[int]:  # noqa: ANN401
        """Encode an insert in the caller's thread, wait for its group commit, and return its notification ids."""
        self.recorded.check_open()
        for event in stored_events:
            _check_stored_event(event)
        transaction = JournalTransaction()
        with persistence_errors():
            self._record(transaction, stored_events, **kwargs)
            size_bytes = sum(map(_size_of, stored_events))
            insert = Insert(transaction, self._notifications_of(stored_events), size_bytes)
            return self._inserts.commit(insert)

    def _notifications_of(self, stored_events: Sequence[StoredEvent]) -> list[Draft]:  # noqa: ARG002  for subclasses
        return []

    def _record(self, transaction: JournalTransaction, stored_events: Sequence[StoredEvent], **_: Any) -> None:  # noqa: ANN401
        """Queue the appends of an insert. Subclasses add their own."""
        by_id: defaultdict[str, list[StoredEvent]] = defaultdict(list)
        for event in stored_events:
            by_id[self._key_id(event.originator_id)].append(event)
        for key_id, events in by_id.items():
            events.sort(key=lambda event: event.originator_version)
            versions = [event.originator_version for event in events]
            if len(set(versions)) < len(versions):
                raise IntegrityError(f"cannot record events of {key_id} with duplicate versions: {versions}")
            key = self.recorded.key(key_id)
            for chunk in _chunks(events):
                transaction.add(key, self.recorded.draft(map(_aggregate_event, chunk)))

    def _key_id(self, originator_id: UUID | str) -> str:
        key_id = str(originator_id)
        if key_id.startswith(RESERVED):
            raise DataError(f"an aggregate's id must not start with {RESERVED!r}: {key_id}")
        return self._prefix + key_id

    def _last_of(self, key_id: str, *, first: int, last: int | None, limit: int | None) -> list[Event]:
        """Return the last events of a range in descending order. Numbers may have gaps, so the window grows."""
        end = self.recorded.last_number(key_id)
        if end is None:
            return []
        upper = end if last is None else min(last, end)
        width = end if limit is None else limit
        found: list[Event] = []
        while upper >= first and (limit is None or len(found) < limit):
            lower = max(first, upper - width + 1)
            found.extend(reversed(self.recorded.aggregate_events(key_id, first=lower, last=upper)))
            upper = lower - 1
            width *= _LOOK_BACK_GROWTH
        return found[:limit]


class JournalApplicationRecorder(JournalAggregateRecorder, ApplicationRecorder):
    """Records aggregates' events and the application's notification log.

    Notification ids are 1, 2, 3, ... in commit order, without gaps. When a notification is visible, so are all earlier
    ones.
    """

    def __init__(self, recorded: RecordedTopic) -> None:
        super().__init__(recorded)

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:  # noqa: ANN401
        """Record events atomically and return their notification ids. Raises the errors of the base class."""
        return self._insert(stored_events, **kwargs)

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        """Return a section of the notification log, including unreplicated notifications."""
        topics = check_names("topics", topics or ())
        first = 1 if start is None else max(1, start if inclusive_of_start else start + 1)
        last = stop
        if not topics:
            last = first + limit - 1 if last is None else min(last, first + limit - 1)
        if limit < 1 or (last is not None and last < first):
            return []
        records = self.recorded.events(NOTIFICATIONS, first=first, last=last, limit=limit, tags=topics)
        with persistence_errors():
            return [_notification(record) for record in records]

    def max_notification_id(self) -> int | None:
        """Return the id of the last notification, or None if there is none."""
        return self.recorded.last_number(NOTIFICATIONS)

    def subscribe(self, gt: int | None = None, topics: Sequence[str] = ()) -> Subscription[ApplicationRecorder]:
        """Follow the notifications after `gt` indefinitely, including those that other processes record."""
        return JournalSubscription(self, self.recorded, gt=gt, topics=check_names("topics", topics or ()))

    def _notifications_of(self, stored_events: Sequence[StoredEvent]) -> list[Draft]:
        return [self.recorded.draft(map(_notification_event, chunk)) for chunk in _chunks(stored_events)]


class JournalTrackingRecorder(_JournalRecorder, TrackingRecorder):
    """Records the position reached in the notification logs of other applications.

    A subclass that maintains a view writes the view in the transaction of `tracked`.
    """

    def __init__(self, recorded: RecordedTopic) -> None:
        super().__init__(recorded)
        self._tracked_since_prune: defaultdict[str, int] = defaultdict(int)

    def insert_tracking(self, tracking: Tracking) -> None:
        """Record a position. Raises `IntegrityError` unless it is after the last one for that application."""
        with self.tracked(tracking):
            pass

    @contextmanager
    def tracked(self, tracking: Tracking) -> Iterator[BlockingTransaction]:
        """Open a transaction that records a position atomically with the block's appends.

            with self.tracked(tracking) as transaction:
                transaction.append(self.recorded.journal("view"), [{"opened": 1}])

        Raises:
            IntegrityError: at the end of the block, unless the position is after the last one for that application.
            PersistenceError: see `persistence_errors`.
        """
        with self.recorded.transaction() as transaction:
            self._track(transaction, tracking)
            yield transaction
        self._prune_tracking(tracking)

    def max_tracking_id(self, application_name: str) -> int | None:
        """Return the last recorded position in an application, or None."""
        number = self.recorded.last_number(_tracking_id(application_name))
        return None if number is None else number - 1

    def _track(self, transaction: BlockingTransaction, tracking: Tracking) -> None:
        journal = self.recorded.journal(_tracking_id(tracking.application_name))
        transaction.append(journal, [Envelope(None, seq_nr=tracking.notification_id + 1)])

    def _prune_tracking(self, tracking: Tracking) -> None:
        """Occasionally delete old tracking events. Only the journal's last sequence number is needed."""
        name = tracking.application_name
        self._tracked_since_prune[name] += 1
        if self._tracked_since_prune[name] < _TRACKINGS_KEPT_MAX:
            return
        self._tracked_since_prune[name] = 0
        try:
            self.recorded.journal(_tracking_id(name)).delete(max(1, tracking.notification_id))
        except ExactlogError as error:  # the tracking itself is committed
            _log.warning("cannot delete old tracking records of %s, and will try again later: %s", name, error)


class JournalProcessRecorder(JournalTrackingRecorder, JournalApplicationRecorder, ProcessRecorder):
    """Records events atomically with the upstream position that caused them."""

    def insert_events(self, stored_events: Sequence[StoredEvent], **kwargs: Any) -> Sequence[int] | None:  # noqa: ANN401
        """Record events, and the optional keyword `tracking` in the same transaction. Return the notification ids."""
        ids = super().insert_events(stored_events, **kwargs)
        tracking: Tracking | None = kwargs.get("tracking")
        if tracking is not None:
            self._prune_tracking(tracking)
        return ids

    def _record(self, transaction: JournalTransaction, stored_events: Sequence[StoredEvent], **kwargs: Any) -> None:  # noqa: ANN401
        super()._record(transaction, stored_events, **kwargs)
        tracking: Tracking | None = kwargs.get("tracking")
        if tracking is not None:
            self._track(BlockingTransaction(transaction), tracking)


def _check_stored_event(event: StoredEvent) -> None:
    """Raise `DataError` for an event that could be written but not read back."""
    for field, kinds in (("state", (bytes, bytearray, memoryview)), ("topic", (str,)), ("originator_version", (int,))):
        value = getattr(event, field)
        if not isinstance(value, kinds) or isinstance(value, bool):
            raise DataError(
                f"the {field} of an event of {event.originator_id} must be {kinds[0].__name__}, not "
                f"{type(value).__name__}"
            )


def _size_of(event: StoredEvent) -> int:
    """Estimate the bytes of an event's notification. A small state is the least part of them."""
    texts = event.topic + (event.originator_id if isinstance(event.originator_id, str) else "")
    return _EVENT_BYTES + len(event.state) + len(texts) * (1 if texts.isascii() else 4)


def _chunks(events: Sequence[StoredEvent]) -> list[list[StoredEvent]]:
    """Split events into chunks that each fit in one record."""
    chunks: list[list[StoredEvent]] = []
    chunk_bytes = 0
    for event in events:
        event_bytes = _size_of(event)
        if not chunks or chunk_bytes + event_bytes > _APPEND_BYTES_MAX:
            chunks.append([])
            chunk_bytes = 0
        chunks[-1].append(event)
        chunk_bytes += event_bytes
    return chunks


def _stored_event(originator_id: UUID | str, event: Event) -> StoredEvent:
    if not isinstance(event.payload, BinaryPayload) or len(event.tags) != 1:
        raise DecodeError(f"event {event.seq_nr} of {originator_id} was not written by a recorder")
    (topic,) = event.tags
    return StoredEvent(
        originator_id=originator_id, originator_version=event.seq_nr - 1, topic=topic, state=event.payload.content
    )


def _aggregate_event(event: StoredEvent) -> NewEvent:
    tag = check_text("a tag", event.topic, bytes_max=NAME_BYTES_MAX)
    return NewEvent(BinaryPayload(bytes(event.state)), frozenset({tag}), check_seq_nr(event.originator_version + 1))


def _notification_event(event: StoredEvent) -> NewEvent:
    """Build the copy of an event that `_aggregate_event` has accepted."""
    payload = encode_notification(event.originator_id, event.originator_version, event.state)
    return NewEvent(BinaryPayload(payload), frozenset({event.topic}))


def _notification(record: EventRecord) -> Notification:
    event = decode_notification(record.event)
    (topic,) = record.tags
    return Notification(
        id=record.seq_nr,
        originator_id=event.originator,
        originator_version=event.originator_version,
        topic=topic,
        state=event.state,
    )


def _tracking_id(application_name: str) -> str:
    return f"{RESERVED}tracking/{application_name}"
