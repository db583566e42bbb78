"""Reads large results from Cassandra, which limits a page only by its number of live rows.

A page of large events can therefore exhaust the memory of the client and of the node. And a page of a table with many
deleted rows can pass 100,000 tombstones, at which the node fails the query.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.cassandra_session import (
    PAGE_ROWS,
    CassandraSession,
    Row,
    SimpleStatement,
    Statement,
    is_abandoned_read,
)

FIRST_PAGE_EVENTS: Final = 16
PAGE_EVENTS_MAX: Final = 128
"""It bounds the one page in which large events follow small ones, because no query returns the size of a row."""
EVENT_PAGE_BYTES: Final = 2 << 20
_PAGE_GROWTH: Final = 4

_PARTITION_KEYS: Final = {"metajournal": "topic, segment", "journal": "id, topic, segment", "snapshot": "id, topic"}
_ALL_TOKENS: Final = range(-(2**63), 2**63)
_SPLIT_PARTS: Final = 16
_SPLIT_TOKENS_MIN: Final = 2**52
"""A 4,096th of a table. If so small a range fails, the number of its partitions is not the cause."""


async def event_pages(
    session: CassandraSession, statement: Statement, *, first_rows: int
) -> AsyncIterator[Sequence[Row]]:
    """Yield a query's pages. Each is sized as if its rows were as large as the largest of the previous page."""
    statement.fetch_size = first_rows
    async for page in session.pages(statement):
        if page:
            fitting = EVENT_PAGE_BYTES // max(map(_row_bytes, page))
            statement.fetch_size = max(1, min(fitting, _PAGE_GROWTH * len(page), PAGE_EVENTS_MAX))
        yield page


def _row_bytes(row: Row) -> int:
    """Estimate the size of an event row, whose last column has the headers."""
    headers: Mapping[str, str] = row[-1] or {}
    return 1 + sum(len(value) for value in (*row, *headers.values()) if isinstance(value, str | bytes))


async def partition_keys(
    session: CassandraSession, table: str, tokens: range = _ALL_TOKENS
) -> AsyncIterator[Sequence[Row]]:
    """Yield the partition keys of a table in pages. A key may come more than once.

    If a node gives up on a range of tokens, the range is scanned again in parts, each of which has fewer tombstones.
    """
    columns = _PARTITION_KEYS[table]
    cql = f"SELECT DISTINCT {columns} FROM {session.location.keyspace}.{table}"  # noqa: S608  checked names
    if tokens is not _ALL_TOKENS:
        cql += f" WHERE token({columns}) >= {tokens.start} AND token({columns}) <= {tokens.stop - 1}"
    try:
        async for page in session.pages(SimpleStatement(cql, fetch_size=PAGE_ROWS, is_idempotent=True)):
            yield page
    except Retriable as error:
        step = (tokens.stop - tokens.start) // _SPLIT_PARTS
        if not is_abandoned_read(error) or step < _SPLIT_TOKENS_MIN or not session.has_default_partitioner:
            raise
        for start in tokens[::step]:
            async for page in partition_keys(session, table, range(start, start + step)):
                yield page
