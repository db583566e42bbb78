"""The records of an event journal topic: kafka-journal's four actions, extended by an optional expectation."""

from collections.abc import Mapping
from enum import Enum
from uuid import UUID

from msgspec import Struct

from exactlog.core.journal.events import NO_HEADERS
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.journal.keys import JournalKey, LogPosition, SeqRange


class PayloadType(Enum):
    """The encoding of an append's record value."""

    JSON = "json"
    BINARY = "binary"


class Append(Struct, frozen=True, kw_only=True):
    """Adds events to one journal atomically.

    Attributes:
        range: the sequence numbers of the first and last event.
        payload_type: the encoding of `payload`.
        payload: the record value. It stays encoded, because computing a journal's state does not need it.
        header_data: the writer's metadata, as JSON text.
        headers: the record headers, without the action header.
        event_ids: the writer's id for each event, or empty.
        erased_to: the events up to this number have been erased from the record. 0 if none has.
        starts: the id of the incarnation that a copied action starts. Without it, the id follows from the position.
    """

    range: SeqRange
    payload_type: PayloadType
    payload: bytes
    origin: str | None = None
    version: str | None = None
    header_data: str | None = None
    headers: Mapping[str, str] = NO_HEADERS
    event_ids: tuple[str, ...] = ()
    expect: Expectation = ANY
    erased_to: int = 0
    starts: UUID | None = None


class Mark(Struct, frozen=True, kw_only=True):
    """A read barrier. A reader writes one and then reads the log up to it."""

    id: str
    origin: str | None = None
    version: str | None = None


class Delete(Struct, frozen=True, kw_only=True):
    """Deletes the events up to number `to` that precede it in the log. Later events are kept.

    `erase` marks it as an erasure (see `erasure.py`). `starts` is as for `Append`.
    """

    to: int
    origin: str | None = None
    version: str | None = None
    expect: Expectation = ANY
    erase: bool = False
    starts: UUID | None = None


class Purge(Struct, frozen=True, kw_only=True):
    """Removes the whole journal. The next append starts a new incarnation. `erase` is as for `Delete`."""

    origin: str | None = None
    version: str | None = None
    expect: Expectation = ANY
    erase: bool = False


type Action = Append | Mark | Delete | Purge


class ActionRecord(Struct, frozen=True):
    """An action with its journal, log position and timestamp."""

    key: JournalKey
    place: LogPosition
    timestamp_ms: int
    action: Action

    @property
    def offset(self) -> int:
        """The record's offset in its partition."""
        return self.place.offset
