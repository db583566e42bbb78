"""A view that lists the events that it was given, in each place where a projection can commit."""

import asyncio
import json
import sqlite3
from contextlib import asynccontextmanager, closing
from uuid import uuid4

from exactlog.client import IsolationLevel, TopicPartition
from exactlog.client.ports import LATEST
from exactlog.concurrency.tasks import stop_task
from tests.support.waiting import async_wait_until


class SqliteView:
    mark = "?"

    def __init__(self, path):
        self.path = path
        self.url = f"sqlite:///{path}"
        self.name = f"view-{uuid4().hex[:8]}"

    def projection(self, journals, topic, handle=None, **options):
        options = {"database": self.url, "reset": self.reset, "forget": self.forget} | options
        return journals.projection(self.name, topic, handle or self.handle, **options)

    def reset(self, db):
        db.execute("DROP TABLE IF EXISTS seen")
        db.execute("CREATE TABLE seen (key_id TEXT, seq_nr INTEGER, event TEXT)")

    def handle(self, event, db):
        row = event.key_id, event.record.seq_nr, str(event.record.event)
        db.execute(f"INSERT INTO seen VALUES ({self.mark}, {self.mark}, {self.mark})", row)

    def forget(self, event, db):
        db.execute(f"DELETE FROM seen WHERE key_id = {self.mark}", [event.key_id])

    def query(self, statement):
        with closing(sqlite3.connect(self.path)) as db:
            return db.execute(statement).fetchall()

    async def events(self):
        """Return the events as text, by journal and number. A duplicate appears twice."""
        return [event for (event,) in self.query("SELECT event FROM seen ORDER BY key_id, seq_nr")]


class PostgresView(SqliteView):
    mark = "%s"

    def __init__(self, server):
        super().__init__(None)
        self.server = server
        self.url = server.create_database()

    def query(self, statement):
        return self.server.execute(statement, url=self.url)


class TopicView:
    """The projection and its output topic, which must exist, have the same name."""

    def __init__(self, journals, name):
        self.name = name
        self.client = journals.parts.client

    def projection(self, journals, topic, handle=None, **options):
        return journals.projection(self.name, topic, handle or self.handle, **({"forget": self.forget} | options))

    def handle(self, event, transaction):
        transaction.send(self.name, json.dumps([event.record.seq_nr, str(event.record.event)]), key=event.key_id)

    def forget(self, event, transaction):
        transaction.send(self.name, None, key=event.key_id)

    async def events(self):
        output, rows = TopicPartition(self.name, 0), []
        end = (await self.client.list_offsets({output: LATEST}))[output].offset
        async for found in self.client.consume(
            {output: 0}, ends={output: end}, isolation=IsolationLevel.READ_COMMITTED
        ):
            key, value = found.record.key, found.record.value
            rows = [row for row in rows if row[0] != key] if value is None else [*rows, (key, *json.loads(value))]
        return [event for _, _, event in sorted(rows)]


@asynccontextmanager
async def running(projection):
    """Run a worker in the background, and yield a function that waits until the projection has no lag."""
    task = asyncio.create_task(projection.run())

    async def has_caught_up():
        assert not task.done(), task.exception()
        return not any(partition.offset_lag for partition in await projection.status())

    try:
        yield lambda: async_wait_until(has_caught_up)
    finally:
        await stop_task(task)
