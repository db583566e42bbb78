"""Events and the rows that represent them in a store."""

from collections.abc import Mapping
from uuid import UUID

from msgspec import Struct

from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import LogPosition, SeqNr
from exactlog.core.journal.payload import Payload

NO_HEADERS: Mapping[str, str] = {}


class Event(Struct, frozen=True):
    """One event of a journal.

    Attributes:
        seq_nr: its sequence number in the journal.
        payload: its content, or None if it has none.
        tags: labels that subscriptions can filter on.
    """

    seq_nr: SeqNr
    payload: Payload | None = None
    tags: frozenset[str] = frozenset()


class RecordMetadata(Struct, frozen=True):
    """The metadata that all events of an append share.

    Attributes:
        header_data: JSON text from the action header, which can be read without decoding the payload.
        payload_data: JSON text from the payload.
        expire_after: the time to live that the append sets for its journal.
    """

    header_data: str | None = None
    payload_data: str | None = None
    expire_after: ExpireAfter | None = None


class EventRow(Struct, frozen=True, kw_only=True):
    """An event as stores keep it and readers receive it.

    Attributes:
        event: the sequence number, payload and tags.
        timestamp_ms: the time of the append, in epoch milliseconds.
        place: the partition and offset of the append.
        origin: the name of the writer.
        version: the version of the writer's library.
        metadata: the metadata of the append.
        headers: the record headers, without the action header.
        event_id: the id that the writer gave the event to make retries idempotent.
        record_id: the journal incarnation. None in rows that older versions of kafka-journal wrote.
    """

    event: Event
    timestamp_ms: int
    place: LogPosition
    origin: str | None = None
    version: str | None = None
    metadata: RecordMetadata = RecordMetadata()
    headers: Mapping[str, str] = NO_HEADERS
    event_id: str | None = None
    record_id: UUID | None = None

    @property
    def seq_nr(self) -> SeqNr:
        """The event's sequence number."""
        return self.event.seq_nr
