"""Limits a SQL store to a key range. It has no segments of head rows, so a task lists all ids and skips the others."""

from collections.abc import AsyncIterator
from datetime import date
from pathlib import Path

from exactlog.core.journal.rows import DueJournal
from exactlog.core.journal.segments import SEGMENTS, head_segment
from exactlog.journal.stores.sql_store import SqlJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore


class SqlKeyRange(SqlJournalStore):
    """A store whose `ids` and `due` cover only `_segments`, which the subclass sets."""

    _segments: frozenset[int]

    async def ids(self, topic: str) -> AsyncIterator[str]:
        async for key_id in super().ids(topic):
            if self._has(key_id):
                yield key_id

    async def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        async for found in super().due(topic, through=through):
            if self._has(found.key.id):
                yield found

    def _has(self, key_id: str) -> bool:
        return head_segment(key_id, segments=SEGMENTS) in self._segments


class SqliteKeyRange(SqlKeyRange, SqliteJournalStore):
    """A key range of a SQLite store."""

    def __init__(self, path: str | Path, segments: frozenset[int]) -> None:
        super().__init__(path)
        self._segments = segments
