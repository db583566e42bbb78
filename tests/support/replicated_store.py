"""Helpers that write journals, replicate them into a store, and inspect it, for tests of maintenance jobs."""

import asyncio
import sqlite3
from contextlib import closing

from exactlog.client.adapters import connect
from exactlog.client.ports import LATEST
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals, JournalSettings
from exactlog.journal.stores.store_url import cassandra_place, journal_store
from tests.unit.journal.replicating import pointer_at, replicating

NO_CACHE = JournalSettings(head_cache=False)
TABLES = ("metajournal", "journal", "pointer2", "snapshot", "setting")


def write_journals(broker, store, write, *, clock=None):
    """Open the journals with the given clock, and run `write(journals)`."""

    async def run():
        url = f"kafka://{broker.bootstrap_servers}"
        async with Journals.open(url, store=store, settings=NO_CACHE, clock=clock) as journals:
            await write(journals)

    asyncio.run(run())


def replicate(broker, store, topic):
    """Replicate a topic into a store, up to the current end of the log."""

    async def run():
        url = f"kafka://{broker.bootstrap_servers}"
        async with connect(url) as client, journal_store(store) as opened, replicating(url, opened, topic):
            for partition, end in enumerate(await ends_of(client, topic)):
                if end:
                    await pointer_at(opened, topic, end - 1, partition=partition)

    asyncio.run(run())


def rows_in(path):
    """Return all rows of all tables in a SQLite store, except the store's own random id."""
    with closing(sqlite3.connect(path)) as connection:
        rows = {table: sorted(connection.execute(f"SELECT * FROM {table}"), key=repr) for table in TABLES}
    own = ("exactlog-store-id", "exactlog-applied-end:", "exactlog-purges:")  # two depend on the batch boundaries
    return rows | {"setting": [row for row in rows["setting"] if not row[0].startswith(own)]}


async def rows_of_table(url, table, columns):
    """Return the id and `columns` of every row of a table in any store, including rows that readers cannot see."""
    statement = f"SELECT id, {columns} FROM "
    if not url.startswith("cassandra"):
        with closing(sqlite3.connect(url.removeprefix("sqlite:"))) as connection:
            return sorted(connection.execute(statement + table))
    from exactlog.journal.stores.cassandra_session import CassandraSession  # an optional dependency

    place = cassandra_place(url)
    session = await CassandraSession.connect(place)
    try:
        return sorted(await session.execute_once(f"{statement}{place.keyspace}.{table}"))
    finally:
        await session.close()


def ids_in(path):
    """Return the ids of the journals in a SQLite store."""
    return {row[1] for row in rows_in(path)["metajournal"]}


def log_ends(broker, topic):
    """Return the end offset of each partition."""

    async def run():
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            return await ends_of(client, topic)

    return asyncio.run(run())


async def ends_of(client, topic):
    """Return the end offset of each partition, using an open client."""
    places = [TopicPartition(topic, partition) for partition in range(await client.partition_count(topic))]
    found = await client.list_offsets(dict.fromkeys(places, LATEST))
    return [found[place].offset for place in places]
