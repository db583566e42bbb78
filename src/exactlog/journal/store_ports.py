"""The interfaces that an event journal store implements.

Readers use `EventualJournal`, which may lag behind the log and reports its progress as a pointer. A replicator writes
through `ReplicatedJournal` -> `TopicJournal` -> `PartitionJournal` -> `KeyJournal`. The effect of each action is
decided for all stores by `exactlog.core.journal.key_journal.plan_batches`. A store reads the head row, calls that
function, and executes the steps.

The tables have kafka-journal's names (see `docs/formats/event_journal_store_format.md`):

    metajournal   a `HeadRow` for each existing journal
    journal       an `EventRow` for each event that is not deleted, grouped into segments
    pointer2      a `PointerRow` for each partition that has been replicated
    snapshot      a `SnapshotRow` for each snapshot

These are valid states of an aggregate A with events E(seq_nr, segment) and snapshots S(seq_nr):

| head row | event rows | snapshots |
|---|---|---|
| A(seq_nr 3, delete_to none, segment_size 5) | E(1,0) E(2,0) E(3,0) | |
| A(seq_nr 5, delete_to none, segment_size 3) | E(1,0) E(2,0) E(3,0) E(4,1) E(5,1) | |
| A(seq_nr 5, delete_to 2, segment_size 3) | E(3,0) E(4,1) E(5,1) | |
| A(seq_nr 5, delete_to none, segment_size 3) | E(1,0) E(2,0) E(3,0) E(4,1) E(5,1) | S(5) |
| A(seq_nr 5, delete_to 5, segment_size 3) | | |
| A(seq_nr 5, delete_to 5, segment_size 3) | | S(5) |
| A(seq_nr 5, delete_to 5, segment_size 3) | | S(2) S(5) |
| none | none | none |

Sequence numbers may have gaps, and journals may have different segment sizes. In rows that kafka-journal wrote,
`delete_to` may exceed `seq_nr`. Event rows of an earlier incarnation may remain under a head row.

A store that is unreachable or times out raises `Retriable`. The outcome of the call is then unknown, and every call is
safe to repeat. A store whose schema is newer than the code fails to open and is left unchanged. A store may set the
attribute `row_bytes_max`, and writers then reject larger events and snapshots.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from datetime import date
from typing import Protocol, Self, runtime_checkable
from uuid import UUID

from exactlog.core.journal.batches import Batch
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.key_plan import KeyPlan
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey, SeqRange
from exactlog.core.journal.rows import DueJournal, HeadRow, PointerRow, SnapshotRow
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition


class EventualJournal(Protocol):
    """The read side of a store.

    Reads must be monotonic: once `pointer` has returned offset n, later calls of `head` and `rows` reflect every action
    of that partition up to n. If the database has lost some of them, `head` raises `Retriable` until they are back.
    """

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """Return a partition's replication progress, or None if nothing is replicated."""

    async def pointers(self, topic: str) -> Mapping[int, PointerRow]:
        """Return a topic's pointers by partition number. Partitions without a pointer are omitted."""

    async def head(self, key: JournalKey) -> HeadRow | None:
        """Return a journal's head row, or None if the journal does not exist in the store.

        The row reflects every action of the journal up to its own offset, which may be past the pointer. A replicator
        writes event rows first, then head rows, and the pointer last.
        """

    def rows(self, key: JournalKey, head: HeadRow, seq_range: SeqRange) -> AsyncIterator[EventRow]:
        """Yield a journal's events in a range of sequence numbers, in ascending order.

        Only rows with the head row's record id are returned, or all rows if the head has no record id. A gap does not
        end the read: every segment up to the last number is searched. Rows are fetched in pages, so a journal may be
        larger than memory, and the iterator may be closed at any time.

        Args:
            key: the journal.
            head: its head row, which supplies the segment size and the record id.
            seq_range: the numbers to read. A store may skip those up to the head's `delete_to` and above its `seq_nr`,
                but may also return newer rows of the same incarnation.

        Raises:
            ForkedJournalError: two rows of the incarnation have the same number.
        """

    def ids(self, topic: str) -> AsyncIterator[str]:
        """Yield the id of each journal of a topic once, in any order. An unknown topic has none."""

    def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        """Yield a topic's journals that expire on or before a UTC date, in any order."""

    async def latest_snapshot(
        self,
        key: JournalKey,
        *,
        record_id: UUID | None,
        to_seq_nr: int | None = None,
        to_timestamp_ms: int | None = None,
    ) -> SnapshotRow | None:
        """Return the snapshot of an incarnation with the highest sequence number, or None.

        Args:
            key: the journal.
            record_id: the incarnation. None selects a journal that has no record id.
            to_seq_nr: ignore snapshots with a higher number.
            to_timestamp_ms: ignore snapshots that were taken later.
        """


@runtime_checkable
class TagSearch(Protocol):
    """Optional part of an `EventualJournal`. Without it, a read by tag reads every journal of the topic."""

    def tagged_rows(self, topic: str, tag: str) -> AsyncIterator[tuple[str, EventRow]]:
        """Yield each event row that has a tag, with its journal's id, in any order.

        The caller filters the rows by their head rows, so deleted rows and those of other incarnations may be included.
        """


class KeyJournal(Protocol):
    """Writes one journal. An instance serves one caller at a time."""

    async def apply(self, batches: Sequence[Batch], *, now_ms: int) -> KeyPlan:
        """Apply batches of this journal, given in log order, and return the plan that was executed.

        Read the head row, or reuse the one that this instance wrote last. Call `plan_batches` and execute its steps. A
        store with transactions does all of that in one transaction. Any other store makes each step durable before it
        starts the next.

        | step | afterwards |
        |---|---|
        | `WriteRows` | each row exists exactly once, in segment `(seq_nr - 1) // segment_size` |
        | `DeleteRows` | no row of the range exists, of any incarnation |
        | `PutHead` | all columns of the head row are replaced; an `expiry` of None clears both of its columns |
        | `DropHead` | the head row does not exist |
        | `DropSnapshots` | no snapshot remains that was taken in this partition at or before the offset |

        The contract tests check these results:

        | action | without a head row | with a head row |
        |---|---|---|
        | mark | nothing | nothing |
        | append | rows, and a head with the last event's number | rows added, `seq_nr` updated |
        | delete | a head with `seq_nr` and `delete_to` both `to` | `delete_to` raised, the rows up to it deleted |
        | purge | nothing | all rows and the head deleted |

        An append or delete also records its partition and offset in the head row. An action at or before that offset is
        skipped, except that a purge may be repeated at its own offset. After a crash between two steps, applying the
        same batches again completes the work. A store may also skip the batches that the pointer has passed.

        Raises:
            DecodeError: an append that takes effect is malformed. Nothing was changed.
            Retriable: the store is unavailable. Some steps may have been executed.
        """


class PartitionJournal(Protocol):
    """Writes the journals of one partition. Only the replicator that is assigned the partition uses it.

    If the database may have lost this object's writes, `apply_all` and moves of the pointer raise `Retriable`. The
    caller then calls `pointer`, and resumes from there.
    """

    async def pointer(self) -> PointerRow | None:
        """Return the partition's replication progress, or None if nothing is replicated."""

    async def create_pointer(self, offset: int, *, now_ms: int) -> None:
        """Create the pointer at this offset, with `created` and `updated` set to `now_ms`."""

    async def move_pointer(self, offset: int, *, now_ms: int) -> None:
        """Record that every action up to this offset is applied. A lower offset than the current one is ignored.

        `updated` becomes `now_ms` and `created` is kept. It is also called before a purge (see
        `core/journal/purge_cuts.py`).
        """

    def key(self, key_id: str) -> KeyJournal:
        """Return the writer for one journal. Different journals may be written concurrently."""


type Outcomes = Mapping[str, KeyPlan | ExactlogError]
"""For each journal id, the plan that was executed, or the permanent error that prevented it."""


@runtime_checkable
class BulkJournal(Protocol):
    """Optional part of a `PartitionJournal`: writes the journals of a poll together, which is faster."""

    async def apply_all(self, batches: Mapping[str, Sequence[Batch]], *, now_ms: int) -> Outcomes:
        """Do what `KeyJournal.apply` does for each journal id. A permanent error affects only its journal.

        Raises:
            Retriable: the store is unavailable. Some steps may have been executed.
        """

    def forget_heads(self) -> None:
        """Drop any cached head rows, because another replicator may have written to the partition."""


class TopicJournal(Protocol):
    """Writes the journals of one topic."""

    def partition(self, partition: int) -> PartitionJournal:
        """Return the writer for one partition."""


class ReplicatedJournal(Protocol):
    """The write side of a store, which replicators use."""

    async def topics(self) -> frozenset[str]:
        """Return the topics that have a pointer."""

    def topic(self, topic: str) -> TopicJournal:
        """Return the writer for one topic."""


class SnapshotStore(Protocol):
    """Stores snapshots. Applications write them directly, so they cannot be rebuilt from the log."""

    async def save_snapshot(self, key: JournalKey, snapshot: SnapshotRow) -> None:
        """Save a snapshot, replacing one with the same incarnation and sequence number."""

    async def delete_snapshots(
        self, key: JournalKey, *, to_seq_nr: int, from_seq_nr: int = SEQ_NR_MIN, to_timestamp_ms: int | None = None
    ) -> None:
        """Delete the snapshots in a range of numbers, of any incarnation, except those after `to_timestamp_ms`."""


@runtime_checkable
class IdentifiedStore(Protocol):
    """Optional part of a store: an id, and named settings that record which topics the store was filled from.

    All built-in stores implement it. A store without it is only checked by its pointers, and needs its own
    `ReplicatorSettings.group_prefix` if another store replicates the same topics.
    """

    async def store_id(self) -> UUID:
        """Return an id that is the same for all users of this store and differs from that of any other store."""

    async def setting(self, key: str) -> str | None:
        """Return the value of a setting, or None if it is not set."""

    async def put_setting(self, key: str, value: str, *, replace: bool = False) -> str:
        """Set a setting atomically and return its value. An existing value is kept unless `replace` is true."""


@runtime_checkable
class RisingSettings(Protocol):
    """Optional part of an `IdentifiedStore`: a cheaper write for a setting that changes with every poll."""

    async def raise_setting(self, key: str, value: int) -> None:
        """Set a setting to a positive number, unless it has a higher one."""


@runtime_checkable
class SwappingSettings(Protocol):
    """Optional part of an `IdentifiedStore`. Without it, a stalled process can overwrite a newer setting."""

    async def swap_setting(self, key: str, *, old: str, new: str) -> None:
        """Replace a setting atomically, but only if its value is still `old`."""


@runtime_checkable
class ScrubbableStore(Protocol):
    """Optional part of a store. Without it, `Journal.erase` needs `allow_remnants`."""

    async def scrub(self) -> None:
        """Return only when no file of the store has any byte of a row that was deleted before the call."""


@runtime_checkable
class RetiringStore(Protocol):
    """Optional part of a store, which `exactlog journal retire` needs."""

    async def drop_topic(self, topic: str) -> None:
        """Delete a topic's rows, and then its settings and pointers. A repeated call completes an interrupted one."""


class JournalStore(EventualJournal, ReplicatedJournal, SnapshotStore, Protocol):
    """A complete store. Entering the context opens it and migrates its schema, and leaving closes it."""

    async def close(self) -> None:
        """Close the store's connections and files."""

    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *exception: object) -> None: ...


@runtime_checkable
class RowSecuredStore(Protocol):
    """A store whose database can let a user delete only some rows."""

    async def check_deletable(self, topic: str, key_id: str | None = None, *, to_seq_nr: int | None = None) -> None:
        """Raise `StoreAccessError` if rows of a topic, a journal or its first events would outlast their deletion."""


@runtime_checkable
class SamplingStore(Protocol):
    """A store whose database may have copied values into its planner's statistics."""

    async def drop_statistics(self) -> None:
        """Remove the samples of events and snapshots, and prevent new ones."""
