"""A store in one SQLite file.

One thread writes and another reads (see `sqlite_thread.py`), so readers never wait for a writer. The file is in WAL
mode, so other processes can read it concurrently and take turns writing. The changes of one poll to one partition are
atomic, including the reads of the head rows. Partitions that are written concurrently share one commit and one sync.
"""

import sqlite3
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from datetime import date
from functools import partial
from pathlib import Path
from typing import Final, Self
from uuid import UUID, uuid4, uuid5

from exactlog.core.journal.batches import Batch, PurgeBatch
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import KeyPlan, PlanContext
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqRange
from exactlog.core.journal.rows import (
    SEGMENT_SIZE_DEFAULT,
    TIMESTAMP_MS_MAX,
    DueJournal,
    HeadRow,
    PointerRow,
    SnapshotRow,
    Step,
)
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import Outcomes
from exactlog.journal.stores import sqlite_tables as tables
from exactlog.journal.stores.counted_rows import CountedRows, range_within
from exactlog.journal.stores.errors import StoreSchemaError
from exactlog.journal.stores.event_journal_store_format import PURGES_SETTING, STORE_ID_SETTING, purges_of, purges_text
from exactlog.journal.stores.sqlite_schema import migrate_schema, schema_version
from exactlog.journal.stores.sqlite_thread import SqliteThread
from exactlog.journal.stores.write_path import (
    PartitionTier,
    TopicTier,
    after_pointer,
    apply_each,
    check_segment_size,
)

BUSY_MS_MAX: Final = 10_000
"""How long a writer waits for another process's write lock before it raises `Retriable`."""
_SQLITE_VERSION_MIN: Final = (3, 24)  # INSERT ... ON CONFLICT DO UPDATE
_TIMESTAMP_MIN: Final = -(2**63)


class SqliteJournalStore:
    """A `JournalStore` in a SQLite file.

    Args:
        path: the file. It is created if it is missing, but its directory must exist.
        segment_size: the segment size for new journals.
        busy_ms_max: how long to wait for another process's write lock.
    """

    def __init__(
        self, path: str | Path, *, segment_size: int = SEGMENT_SIZE_DEFAULT, busy_ms_max: int = BUSY_MS_MAX
    ) -> None:
        self._path = Path(path).absolute()
        self._segment_size = check_segment_size(segment_size)
        self._busy_ms_max = busy_ms_max
        self._threads: tuple[SqliteThread, SqliteThread] | None = None

    # --- opening ------------------------------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        """Open the file and migrate its tables.

        Raises:
            NewerSchemaError: a newer version created the tables. The file is left unchanged.
            StoreSchemaError: another application has tables with the same names, or SQLite is older than 3.24.
            Retriable: the file cannot be opened or written at the moment.
            DamageError: the file is corrupt or is not a database.
        """
        location = str(self._path)
        if sqlite3.sqlite_version_info < _SQLITE_VERSION_MIN:
            raise StoreSchemaError(
                f"cannot open {location}: the store needs SQLite 3.24 or later, not {sqlite3.sqlite_version}",
                hint="use a Python that is linked with a newer SQLite",
            )
        writer = SqliteThread(location, self._open_for_writing, is_writer=True)
        reader = SqliteThread(location, self._open_for_reading, is_writer=False)
        await writer.start()
        try:
            await reader.start()
        except BaseException:
            await writer.close()
            raise
        self._threads = writer, reader
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Finish the queued work and close the file."""
        if self._threads is not None:
            writer, reader = self._threads
            self._threads = None
            await reader.close()
            await writer.close()

    def _open_for_writing(self) -> sqlite3.Connection:
        location = str(self._path)
        if self._path.exists():
            self._check_schema_version(location)
        connection = sqlite3.connect(
            self._path, isolation_level=None, timeout=self._busy_ms_max / 1_000, check_same_thread=False
        )
        try:
            (mode,) = connection.execute("PRAGMA journal_mode = WAL").fetchone()
            if mode != "wal":
                raise StoreSchemaError(
                    f"{location}: this file system does not allow SQLite's WAL mode, only {mode!r}",
                    hint="keep the file on a local disk",
                )
            connection.execute("PRAGMA synchronous = FULL")  # a commit survives a power failure
            connection.execute("PRAGMA fullfsync = ON")  # on macOS a plain fsync does not flush the drive's cache
            migrate_schema(connection, location=location)
        except BaseException:
            connection.close()
            raise
        return connection

    def _check_schema_version(self, location: str) -> None:
        """Reject a newer schema through a read-only connection, because enabling WAL mode modifies the file."""
        connection = sqlite3.connect(f"{self._path.as_uri()}?mode=ro", uri=True, timeout=self._busy_ms_max / 1_000)
        try:
            schema_version(connection, location=location)
        finally:
            connection.close()

    def _open_for_reading(self) -> sqlite3.Connection:
        connection = sqlite3.connect(
            f"{self._path.as_uri()}?mode=rw",
            uri=True,
            isolation_level=None,
            timeout=self._busy_ms_max / 1_000,
            check_same_thread=False,
        )
        connection.execute("PRAGMA query_only = ON")
        return connection

    @property
    def _writer(self) -> SqliteThread:
        return self._opened[0]

    @property
    def _reader(self) -> SqliteThread:
        return self._opened[1]

    @property
    def _opened(self) -> tuple[SqliteThread, SqliteThread]:
        if self._threads is None:
            raise Retriable(f"{self._path} is not open", hint="open the store with `async with` first")
        return self._threads

    async def store_id(self) -> UUID:
        """See `IdentifiedStore.store_id`. The inode is part of the id, because a copy of the file is another store."""
        stored = await self.put_setting(STORE_ID_SETTING, str(uuid4()))
        return uuid5(UUID(stored), str(self._path.stat().st_ino))

    async def setting(self, key: str) -> str | None:
        """See `IdentifiedStore.setting`."""
        return await self._reader.run(lambda connection: tables.select_setting(connection, key))

    async def put_setting(self, key: str, value: str, *, replace: bool = False) -> str:
        """See `IdentifiedStore.put_setting`."""
        return await self._writer.run(lambda connection: tables.put_setting(connection, key, value, replace=replace))

    async def raise_setting(self, key: str, value: int) -> None:
        """See `RisingSettings`."""
        await self._writer.run(lambda connection: tables.raise_setting(connection, key, value))

    # --- reading ------------------------------------------------------------------------------------------------------

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `EventualJournal.pointer`."""
        return await self._reader.look_up(lambda connection: tables.select_pointer(connection, topic_partition))

    async def pointers(self, topic: str) -> Mapping[int, PointerRow]:
        """See `EventualJournal.pointers`."""
        return await self._reader.run(lambda connection: tables.select_pointers(connection, topic))

    async def head(self, key: JournalKey) -> HeadRow | None:
        """See `EventualJournal.head`."""
        return await self._reader.look_up(lambda connection: tables.select_head(connection, key))

    async def rows(self, key: JournalKey, head: HeadRow, seq_range: SeqRange) -> AsyncIterator[EventRow]:
        """See `EventualJournal.rows`."""
        within = range_within(head, seq_range)
        if within is None:
            return
        counted = CountedRows(key, head)
        after, has_more = (within.first, _TIMESTAMP_MIN), True
        while has_more:
            page, has_more = await self._reader.run(_page(key, within, after))
            for row in counted.of(page):
                yield row
            if page:
                after = page[-1].seq_nr, page[-1].timestamp_ms

    async def ids(self, topic: str) -> AsyncIterator[str]:
        """See `EventualJournal.ids`."""
        after: str | None = None
        while page := await self._reader.run(_page_of_ids(topic, after)):
            for key_id in page:
                yield key_id
            after = page[-1]

    async def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        """See `EventualJournal.due`."""
        after = ("", "")
        while page := await self._reader.run(_page_of_due(topic, through, after)):
            for found in page:
                yield found
            after = page[-1].expire_on.isoformat(), page[-1].key.id

    async def latest_snapshot(
        self,
        key: JournalKey,
        *,
        record_id: UUID | None,
        to_seq_nr: int | None = None,
        to_timestamp_ms: int | None = None,
    ) -> SnapshotRow | None:
        """See `EventualJournal.latest_snapshot`."""
        to = SEQ_NR_MAX if to_seq_nr is None else to_seq_nr
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        return await self._reader.run(
            lambda connection: tables.select_snapshot(
                connection, key, record_id=record_id, to_seq_nr=to, to_timestamp_ms=until_ms
            )
        )

    # --- writing ------------------------------------------------------------------------------------------------------

    async def topics(self) -> frozenset[str]:
        """See `ReplicatedJournal.topics`."""
        return await self._reader.run(tables.select_topics)

    def topic(self, topic: str) -> TopicTier:
        """See `ReplicatedJournal.topic`."""
        return TopicTier(topic, partial(_SqlitePartition, self, segment_size=self._segment_size))

    async def raise_pointer(self, topic_partition: TopicPartition, offset: int, *, now_ms: int) -> None:
        """See `WrittenTables.raise_pointer`."""
        await self._writer.run(
            lambda connection: tables.raise_pointer(connection, topic_partition, offset, now_ms=now_ms)
        )

    def key_journal(self, key: JournalKey, context_at: Callable[[int], PlanContext]) -> "_SqliteKeyJournal":
        """See `WrittenTables.key_journal`."""
        return _SqliteKeyJournal(self, key, context_at)

    async def apply_batches(self, batches: Mapping[str, Sequence[Batch]], context: PlanContext) -> dict[str, KeyPlan]:
        """Read the head rows of these journal ids, plan their batches, and execute the steps, in one transaction."""
        return await self._writer.run(lambda connection: _apply(connection, batches, context))

    async def carry_out(self, key: JournalKey, steps: Sequence[Step]) -> None:
        """Execute arbitrary steps in one transaction, without planning them."""

        def execute(connection: sqlite3.Connection) -> None:
            for step in steps:
                tables.carry_out_step(connection, key, step)

        await self._writer.run(execute)

    async def save_snapshot(self, key: JournalKey, snapshot: SnapshotRow) -> None:
        """See `SnapshotStore.save_snapshot`."""
        await self._writer.run(lambda connection: tables.put_snapshot(connection, key, snapshot))

    async def delete_snapshots(
        self, key: JournalKey, *, to_seq_nr: int, from_seq_nr: int = SEQ_NR_MIN, to_timestamp_ms: int | None = None
    ) -> None:
        """See `SnapshotStore.delete_snapshots`."""
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        await self._writer.run(
            lambda connection: tables.drop_snapshots(
                connection, key, from_seq_nr=from_seq_nr, to_seq_nr=to_seq_nr, to_timestamp_ms=until_ms
            )
        )


class _SqlitePartition(PartitionTier):
    """A `BulkJournal` that applies a poll as one job of the writer thread."""

    _tables: SqliteJournalStore

    async def apply_all(self, batches: Mapping[str, Sequence[Batch]], *, now_ms: int) -> Outcomes:
        try:
            return await self._tables.apply_batches(batches, self._context_at(now_ms))
        except ExactlogError as error:
            if error.retryable:
                raise
        # The transaction was rolled back. Applying each journal separately shows which ones fail.
        return await apply_each(batches, lambda key_id: self.key(key_id).apply(batches[key_id], now_ms=now_ms))

    def forget_heads(self) -> None:
        """Do nothing, because every transaction reads its head rows."""


class _SqliteKeyJournal:
    def __init__(self, store: SqliteJournalStore, key: JournalKey, context_at: Callable[[int], PlanContext]) -> None:
        self._store = store
        self._key = key
        self._context_at = context_at

    async def apply(self, batches: Sequence[Batch], *, now_ms: int) -> KeyPlan:
        plans = await self._store.apply_batches({self._key.id: batches}, self._context_at(now_ms))
        return plans[self._key.id]


def _apply(
    connection: sqlite3.Connection, batches: Mapping[str, Sequence[Batch]], context: PlanContext
) -> dict[str, KeyPlan]:
    """Apply a poll, without letting a replicator that has lost its partition bring a purged journal back.

    A head row makes earlier actions harmless, and so does the pointer once it has passed them. A purge deletes the row
    before the pointer moves, so its offset is kept in a setting until then.
    """
    topic, partition = topic_partition = context.topic_partition
    pointer = tables.select_pointer(connection, topic_partition)
    setting = PURGES_SETTING.format(topic=topic, partition=partition)
    stored = purges_of(tables.select_setting(connection, setting))
    purged_at = {key_id: offset for key_id, offset in stored.items() if pointer is None or offset > pointer.offset}
    plans = {}
    for key_id, of_key in batches.items():
        key = JournalKey(topic, key_id)
        later = [batch for batch in after_pointer(of_key, pointer) if batch.offset >= purged_at.get(key_id, 0)]
        plans[key_id] = plan = plan_batches(tables.select_head(connection, key), later, context)
        for step in plan.steps:
            tables.carry_out_step(connection, key, step)
        if plan.head is None and any(isinstance(batch, PurgeBatch) for batch in later):
            purged_at[key_id] = later[-1].offset
    if purged_at != stored:
        tables.put_setting(connection, setting, purges_text(purged_at), replace=True)
    return plans


def _page(
    key: JournalKey, within: SeqRange, after: tuple[int, int]
) -> Callable[[sqlite3.Connection], tuple[Sequence[EventRow], bool]]:
    return lambda connection: tables.select_rows(connection, key, within, after=after)


def _page_of_ids(topic: str, after: str | None) -> Callable[[sqlite3.Connection], Sequence[str]]:
    return lambda connection: tables.select_ids(connection, topic, after=after)


def _page_of_due(
    topic: str, through: date, after: tuple[str, str]
) -> Callable[[sqlite3.Connection], Sequence[DueJournal]]:
    return lambda connection: tables.select_due(connection, topic, through=through, after=after)
