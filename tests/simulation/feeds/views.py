"""The targets of a projection. Each lists the entries that it was given, with their partitions, in commit order."""

import sqlite3
from contextlib import closing, contextmanager
from unittest.mock import patch

from exactlog.client import TopicPartition
from exactlog.journal.projections.sql_target import SqlTarget
from tests.simulation.stores import cross


class SqlView:
    def __init__(self, topic):
        self._path = f"{topic.world.folder}/view"
        self.options = {"database": f"sqlite:///{self._path}", "reset": self._reset}

    async def create(self):
        with closing(sqlite3.connect(self._path)) as db:
            db.execute("CREATE TABLE applied (entry TEXT)")

    def _reset(self, db):
        db.execute("DELETE FROM applied")

    def add(self, db, text):
        db.execute("INSERT INTO applied VALUES (?)", [text])

    async def read(self):
        with closing(sqlite3.connect(self._path)) as db:
            return [text for (text,) in db.execute("SELECT entry FROM applied ORDER BY rowid")]


class TopicView:
    def __init__(self, topic):
        self._topic = topic
        self._output = TopicPartition("output", 0)
        self.options = {}

    async def create(self):
        await self._topic.create(self._output.topic, 1)

    def add(self, transaction, text):
        transaction.send(self._output.topic, text)

    async def read(self):
        (end,) = await self._topic.ends([self._output])
        return [record.value for record in await self._topic.committed(self._output, 0, end)]


@contextmanager
def disturbed_databases(world):
    """Add delays and lost connections before and after each of a projection's SQL transactions."""
    run = SqlTarget._run

    async def disturbed_run(*arguments, **options):
        await cross(world, "before the view")
        result = await run(*arguments, **options)
        await cross(world, "after the view")
        return result

    with patch.object(SqlTarget, "_run", disturbed_run):
        yield
