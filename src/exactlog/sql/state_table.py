"""A table in the user's database that holds the workers' state as text, by name and key.

A *marker* records that workers have run, in case a migration drops the table. It is an SQL view of a constant:
migration tools compare only tables, and a view that depends on no table blocks no change to one.
"""
# ruff: noqa: S608  a table's name is a constant

from collections.abc import Mapping, Sequence
from itertools import batched
from typing import Final

from exactlog.sql.database import Database
from exactlog.sql.row_security import row_security_of, rows_skipped

TABLE: Final = "exactlog_projections"
"""Processors share this table, so that a migration that keeps it protects both."""
MARKER_PREFIX: Final = "exactlog_has_run_"
_ENTRIES_PER_STATEMENT: Final = 16  # psycopg caches a parsed statement only if it has at most 50 parameters


class StateTable:
    """The entries of one name. The methods run in the caller's transaction, if one is open."""

    def __init__(self, database: Database, *, table: str, name: str) -> None:
        self._database = database
        self._table = table
        self._name = name

    def exists(self) -> bool:
        return self._database.has_table(self._table)

    def check_readable(self) -> None:
        """See `RowSecurity.check_readable`."""
        row_security_of(self._database, self._table).check_readable()

    def create(self) -> None:
        """Create the table. The caller holds an exclusive lock, because concurrent attempts can fail."""
        self._database.execute(
            f"CREATE TABLE IF NOT EXISTS {self._table} "
            "(name TEXT NOT NULL, key TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (name, key))"
        )

    def names_with(self, key: str) -> list[str]:
        """Return all names in the table that have an entry with this key."""
        return sorted(
            name for (name,) in self._database.execute(f"SELECT name FROM {self._table} WHERE key = ?", [key])
        )

    def all_keys(self) -> list[tuple[str, str]]:
        """Return the name and the key of every entry in the table."""
        return list(self._database.execute(f"SELECT name, key FROM {self._table}").fetchall())

    def entries(self) -> dict[str, str]:
        statement = f"SELECT key, value FROM {self._table} WHERE name = ?"
        return dict(self._database.execute(statement, [self._name]).fetchall())

    def get(self, key: str) -> str | None:
        statement = f"SELECT value FROM {self._table} WHERE name = ? AND key = ?"
        rows = self._database.execute(statement, [self._name, key]).fetchall()
        return rows[0][0] if rows else None

    def get_in_batch(self, key: str) -> str | None:
        """Return an entry, inside a transaction that writes.

        At SERIALIZABLE, PostgreSQL counts a SELECT from a small table as a read of all its rows, so the batches of
        unrelated groups would abort each other. It records no read for an upsert.
        """
        if self._database.guard.isolation_level != "serializable":
            return self.get(key)
        upsert = "ON CONFLICT (name, key) DO UPDATE SET value = entry.value RETURNING value"
        statement = f"INSERT INTO {self._table} AS entry VALUES (?, ?, '') {upsert}"
        [(value,)] = self._database.execute(statement, [self._name, key]).fetchall()
        if not value:
            self._try_to_remove(key)
        return value or None

    def get_all_in_batch(self, keys: Sequence[str]) -> dict[str, str | None]:
        """Like `get_in_batch` for each key, with fewer statements."""
        if self._database.guard.isolation_level == "serializable":
            return {key: self.get_in_batch(key) for key in keys}
        values: dict[str, str | None] = dict.fromkeys(keys)
        for part in batched(keys, _ENTRIES_PER_STATEMENT, strict=False):
            statement = f"SELECT key, value FROM {self._table} WHERE name = ? AND key IN ({', '.join('?' * len(part))})"
            values.update(self._database.execute(statement, [self._name, *part]).fetchall())
        return values

    def put(self, key: str, value: str) -> None:
        self.put_all({key: value})

    def put_all(self, entries: Mapping[str, str]) -> None:
        upsert = "ON CONFLICT (name, key) DO UPDATE SET value = excluded.value"
        for part in batched(entries, _ENTRIES_PER_STATEMENT, strict=False):
            statement = f"INSERT INTO {self._table} VALUES {', '.join(['(?, ?, ?)'] * len(part))} {upsert}"
            self._database.execute(statement, [each for key in part for each in (self._name, key, entries[key])])

    def remove(self, key: str) -> bool:
        """Delete an entry, and return whether it existed. Raises `StoreAccessError` if it remains."""
        is_removed = self._try_to_remove(key)
        if not is_removed and self.get(key) is not None:
            raise rows_skipped("DELETE", label=self._database.label, table=self._table)
        return is_removed

    def clear(self) -> None:
        """Delete all entries. Raises `StoreAccessError` if one remains, and the caller must then roll back."""
        self._change(f"DELETE FROM {self._table} WHERE name = ?")
        if self.entries():
            raise rows_skipped("DELETE", label=self._database.label, table=self._table)

    def _try_to_remove(self, key: str) -> bool:
        return self._change(f"DELETE FROM {self._table} WHERE name = ? AND key = ?", key)

    def _change(self, statement: str, *parameters: str) -> bool:
        return bool(self._database.execute(statement, [self._name, *parameters]).rowcount > 0)
