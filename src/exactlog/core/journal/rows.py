"""The rows that a store keeps besides events, and the steps that change a store.

The columns are named as in kafka-journal's tables (see `docs/formats/event_journal_store_format.md`).
"""

from datetime import date
from uuid import UUID

from msgspec import Struct

from exactlog.core.journal.events import EventRow
from exactlog.core.journal.expiry import Expiry
from exactlog.core.journal.keys import JournalKey, LogPosition, SeqRange
from exactlog.core.journal.payload import Payload
from exactlog.core.journal.state import JournalState

SEGMENT_SIZE_DEFAULT = 10_000
SEGMENT_SIZE_MIN = 2
TIMESTAMP_MS_MAX = 2**63 - 1
"""An upper bound for every timestamp in a store."""


class HeadRow(Struct, frozen=True, kw_only=True):
    """A journal's state in the store: its row in `metajournal`. A journal without this row does not exist.

    Attributes:
        place: the partition and offset of the last applied action.
        segment_size: sequence numbers per segment. It is fixed when the journal is created.
        seq_nr: the last sequence number.
        delete_to: events up to this number are deleted. None if no event is.
        created_ms: when the row was created, in epoch milliseconds.
        updated_ms: when it last changed.
        expiry: when the journal may be purged, or None for never.
        record_id: the incarnation. None in rows that older versions of kafka-journal wrote.
        origin: the writer of the last action.
        is_reset: the journal started with a delete and has had no event since.
    """

    place: LogPosition
    segment_size: int
    seq_nr: int
    delete_to: int | None = None
    created_ms: int
    updated_ms: int
    expiry: Expiry | None = None
    record_id: UUID | None = None
    origin: str | None = None
    is_reset: bool = False

    @property
    def offset(self) -> int:
        """The offset of the last applied action."""
        return self.place.offset

    @property
    def state(self) -> JournalState:
        """The row as a `JournalState`.

        kafka-journal can write a `delete_to` above the last event. It is capped here, because a delete never affects
        later events.
        """
        delete_to = min(self.delete_to or 0, self.seq_nr)
        return JournalState(self.seq_nr, delete_to, is_reset=self.is_reset, record_id=self.record_id)

    @property
    def rows_to(self) -> int:
        """The highest sequence number that can have a row, apart from rows that a crash left."""
        return max(self.seq_nr, self.delete_to or 0)


class PointerRow(Struct, frozen=True, kw_only=True):
    """A partition's replication progress: its row in `pointer2`.

    Attributes:
        offset: the last offset that has been processed.
        created_ms: when the row was created, in epoch milliseconds.
        updated_ms: when the offset last changed.
    """

    offset: int
    created_ms: int
    updated_ms: int


class SnapshotRow(Struct, frozen=True, kw_only=True):
    """An entity's state after one of its events: a row in `snapshot`.

    Attributes:
        seq_nr: the last event that the state includes.
        record_id: the journal incarnation. Readers ignore snapshots of other incarnations.
        place: the log position when the snapshot was taken. A purge at or after it deletes the snapshot.
        timestamp_ms: when it was taken, in epoch milliseconds.
        metadata: the writer's metadata, as JSON text.
    """

    seq_nr: int
    record_id: UUID | None
    place: LogPosition
    timestamp_ms: int
    payload: Payload | None
    metadata: str | None = None


class DueJournal(Struct, frozen=True, kw_only=True):
    """An expired journal, with the state in which it was found."""

    key: JournalKey
    expire_on: date
    seq_nr: int
    record_id: UUID | None


# --- steps ------------------------------------------------------------------------------------------------------------


class WriteRows(Struct, frozen=True):
    """Writes event rows, given in ascending order. Writing a row again leaves one row.

    `segment_size` is the journal's, and determines the segment of each row.
    """

    rows: tuple[EventRow, ...]
    segment_size: int


class DeleteRows(Struct, frozen=True):
    """Deletes the rows with these sequence numbers, of any incarnation. The rows need not exist."""

    range: SeqRange
    segment_size: int


class PutHead(Struct, frozen=True):
    """Replaces all columns of the head row."""

    head: HeadRow


class DropHead(Struct, frozen=True):
    """Deletes the head row."""


class DropSnapshots(Struct, frozen=True):
    """Deletes the journal's snapshots that were taken in this partition at or before this offset."""

    place: LogPosition


type Step = WriteRows | DeleteRows | PutHead | DropHead | DropSnapshots
