"""Open event journal stores for the contract suite, with direct access to their steps and rows."""

import sqlite3
from contextlib import asynccontextmanager, closing
from uuid import uuid4

from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.journal.stores.store_url import journal_store


class OpenedMemory:
    """An open in-memory store."""

    def __init__(self, store):
        self.store = store

    async def carry_out(self, key, steps):
        await self.store.carry_out(key, steps)

    async def stored_events(self, key):
        segments = self.store._rows.get(key, {})
        return sorted((row.seq_nr, number) for number, rows in segments.items() for row in rows.values())


@asynccontextmanager
async def open_memory(segment_size):
    async with MemoryJournalStore(segment_size=segment_size) as store:
        yield OpenedMemory(store)


class OpenedSqlite:
    """An open SQLite store."""

    def __init__(self, store):
        self.store = store

    async def carry_out(self, key, steps):
        await self.store.carry_out(key, steps)

    async def stored_events(self, key):
        with closing(sqlite3.connect(self.store._path)) as connection:  # read the file as another program would
            found = connection.execute("SELECT seq_nr, segment FROM journal WHERE topic = ? AND id = ?", tuple(key))
            return sorted(found)


def sqlite_opener(folder):
    """Return an opener that creates each store in a new file in this folder."""

    @asynccontextmanager
    async def open_sqlite(segment_size):
        async with SqliteJournalStore(folder / f"{uuid4()}.db", segment_size=segment_size) as store:
            yield OpenedSqlite(store)

    return open_sqlite


class OpenedPostgres:
    """An open PostgreSQL store."""

    def __init__(self, store):
        self.store = store

    async def carry_out(self, key, steps):
        await self.store.carry_out(key, steps)

    async def stored_events(self, key):
        select = "SELECT seq_nr, segment FROM journal WHERE topic = ? AND id = ? ORDER BY seq_nr"
        return await self.store._reader.run(lambda connection: connection.execute(select, key))


def postgres_opener(url):
    @asynccontextmanager
    async def open_postgres(segment_size):
        async with journal_store(url, segment_size=segment_size) as store:
            yield OpenedPostgres(store)

    return open_postgres
