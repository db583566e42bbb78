"""The rules of erasure: which records of a journal lose their content, and what remains of them.

A purge or delete with `erase` set is an *erasure*. Each earlier append that it covers is replaced by one with the same
offset, range, expectation and expiry. So every fold of the actions gives the same states as before, however far a store
or a reader lags. Appends that never took effect, such as aborted ones, are replaced too.
"""

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.action_fold import incarnation_started_by
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Purge
from exactlog.core.journal.event_journal_format import ACTION_HEADER, decode_action, encode_action_header
from exactlog.core.journal.event_payload_format import AppendPayload, encode_payload
from exactlog.core.journal.event_rows import payload_of
from exactlog.core.journal.events import NO_HEADERS, Event
from exactlog.core.journal.keys import SEQ_NR_MAX
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record


class Erased(Struct, frozen=True):
    """The event with which a subscription reports a purge or an erasure.

    Attributes:
        to_seq: the last event that was erased, or None if the whole journal was purged or erased.
    """

    to_seq: int | None = None


def erased_by(record: ActionRecord) -> Erased | None:
    """Return what a subscriber must forget if an action's expectation holds, or None if it need forget nothing."""
    match record.action:
        case Purge():
            return Erased()
        case Delete(erase=True, to=to):
            return Erased(to)
        case _:
            return None


class Erasure:
    """Applies one erasure to the records of its journal. Pass all of them to `see` before any to `redact`.

    The writer of the action must have checked that its expectation held.

    Attributes:
        key: the record key of the journal.
        end_offset: the offset of the action. Only earlier records change.

    Raises:
        DecodeError: the record is not an erasure.
    """

    def __init__(self, topic_partition: TopicPartition, record: Record) -> None:
        found = decode_action(topic_partition, record)
        if found is None or not isinstance(found.action, Delete | Purge) or not found.action.erase:
            raise DecodeError(f"the record at offset {record.offset} of {topic_partition} is not an erasure")
        self.key = found.key.id.encode()
        self.end_offset = record.offset
        self._topic_partition = topic_partition
        self._record_id = found.action.expect.record_id
        # The incarnation that continues starts here, and loses its events up to `_to_seq_nr`. Earlier ones lose all.
        self._live_from = 0 if isinstance(found.action, Delete) else record.offset
        self._to_seq_nr = found.action.to if isinstance(found.action, Delete) else 0

    def see(self, record: Record, *, is_transactional: bool) -> None:
        """Take note of the next record with this key, to find where the journal's current incarnation starts."""
        if not self._live_from <= record.offset < self.end_offset:
            return
        try:
            found = decode_action(self._topic_partition, record)
        except DecodeError:
            return
        if found is None:
            return
        # A store that kafka-journal filled has record ids that do not follow from an offset.
        is_purge = isinstance(found.action, Purge) and found.action.expect.is_any
        if (is_purge and not is_transactional) or incarnation_started_by(found) == self._record_id:
            self._live_from = record.offset

    def redact(self, record: Record) -> Record:
        """Return a record with this key without its erased content, or the same object if it has none.

        Raises:
            DecodeError: the record is a malformed append of which some events must be kept.
        """
        if record.offset >= self.end_offset:
            return record
        is_purged = record.offset < self._live_from
        try:
            found = decode_action(self._topic_partition, record)
        except DecodeError:  # no reader can use it
            return replace(record, value=None, headers=()) if is_purged else record
        if found is None or not isinstance(append := found.action, Append):
            return record
        to_seq_nr = min(append.range.last, SEQ_NR_MAX if is_purged else self._to_seq_nr)
        if to_seq_nr < append.range.first or to_seq_nr <= append.erased_to:
            return record
        if to_seq_nr == append.range.last:
            redacted, own_headers = _without_events(found, append), []
        else:
            redacted = _without_first_events(found, append, to_seq_nr)
            own_headers = [header for header in record.headers if header[0] != ACTION_HEADER]
        headers = ((ACTION_HEADER, encode_action_header(redacted)), *own_headers)
        return replace(record, value=redacted.payload, headers=headers)


def _without_events(record: ActionRecord, append: Append) -> Append:
    try:
        expire_after = payload_of(record).expire_after
    except DecodeError:  # the value is dropped anyway
        expire_after = None
    events = tuple(map(Event, sorted({append.range.first, append.range.last})))
    payload_type, value = encode_payload(AppendPayload(events, None, expire_after))
    return replace(
        append,
        payload_type=payload_type,
        payload=value,
        header_data=None,
        headers=NO_HEADERS,
        event_ids=(),
        erased_to=append.range.last,
    )


def _without_first_events(record: ActionRecord, append: Append, to_seq_nr: int) -> Append:
    """Erase a prefix of an append. Its metadata and headers stay, because they also belong to the other events."""
    payload = payload_of(record)
    kept = tuple(event for event in payload.events if event.seq_nr > to_seq_nr)
    payload_type, value = encode_payload(replace(payload, events=(Event(append.range.first), *kept)))
    event_ids = ("", *append.event_ids[-len(kept) :]) if append.event_ids else ()
    return replace(append, payload_type=payload_type, payload=value, event_ids=event_ids, erased_to=to_seq_nr)
