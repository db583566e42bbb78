"""The `SqlConnection` of a SQLite store."""

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import closing
from functools import cache

from exactlog.journal.stores.sql_connection import PAGE_BYTES_MAX, PAGE_ROWS_MAX, Columns, Table


class SqliteConnection(sqlite3.Connection):
    """See `SqlConnection`. Pass the class as the `factory` of `sqlite3.connect`."""

    server: object = None
    full_id = "id"

    def page(self, statement: str, parameters: Columns) -> tuple[Sequence[Columns], bool]:
        """See `SqlConnection.page`."""
        page, page_bytes = [], 0
        with closing(self.execute(f"{statement} LIMIT {PAGE_ROWS_MAX}", parameters)) as cursor:
            for row in cursor:
                page.append(row)
                page_bytes += len(row[-3] or "") + len(row[-2] or b"")
                if page_bytes >= PAGE_BYTES_MAX:
                    return page, True
        return page, len(page) == PAGE_ROWS_MAX

    def put(self, table: Table, rows: Iterable[Columns]) -> None:
        """See `SqlConnection.put`."""
        self.executemany(_insert_statement(table), rows)

    def delete(self, table: str, condition: str, parameters: Columns) -> None:
        """See `SqlConnection.delete`."""
        self.execute(f"DELETE FROM {table} WHERE {condition}", parameters)  # noqa: S608  constants

    def stored_id(self, key_id: str) -> str:
        """Return the id, because SQLite's keys have no length limit."""
        return key_id

    def lock(self, name: str) -> None:
        """Do nothing, because every job of the writer thread runs under the file's write lock."""


@cache
def _insert_statement(table: Table) -> str:
    return f"INSERT OR REPLACE INTO {table.name} ({table.names()}) VALUES ({', '.join('?' * len(table.columns))})"  # noqa: S608
