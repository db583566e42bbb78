"""A table in the user's database that holds the workers' state as text, by name and key.

A *marker* records that workers have run, in case a migration drops the table. It is an SQL view of a constant:
migration tools compare only tables, and a view that depends on no table blocks no change to one.
"""
# ruff: noqa: S608  a table's name is a constant

from typing import Final

from exactlog.sql.database import Database

TABLE: Final = "exactlog_projections"
"""Processors share this table, so that a migration that keeps it protects both."""
MARKER_PREFIX: Final = "exactlog_has_run_"


class StateTable:
    """The entries of one name. The methods run in the caller's transaction, if one is open."""

    def __init__(self, database: Database, *, table: str, name: str) -> None:
        self._database = database
        self._table = table
        self._name = name

    def exists(self) -> bool:
        return self._database.has_table(self._table)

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

    def entries(self) -> dict[str, str]:
        statement = f"SELECT key, value FROM {self._table} WHERE name = ?"
        return dict(self._database.execute(statement, [self._name]).fetchall())

    def get(self, key: str) -> str | None:
        statement = f"SELECT value FROM {self._table} WHERE name = ? AND key = ?"
        rows = self._database.execute(statement, [self._name, key]).fetchall()
        return rows[0][0] if rows else None

    def lock(self, key: str, expected: str | None) -> bool:
        """Lock an entry if it has the expected value, and return whether it had. The caller must then `put` it."""
        if expected is None:
            return self._change(f"INSERT INTO {self._table} VALUES (?, ?, '') ON CONFLICT (name, key) DO NOTHING", key)
        return self._change(
            f"UPDATE {self._table} SET value = '' WHERE name = ? AND key = ? AND value = ?", key, expected
        )

    def touch(self, key: str) -> None:
        """Rewrite an entry unchanged, so that a concurrent batch with an older snapshot cannot lock it."""
        self._change(f"UPDATE {self._table} SET value = value WHERE name = ? AND key = ?", key)

    def put(self, key: str, value: str) -> None:
        upsert = "ON CONFLICT (name, key) DO UPDATE SET value = excluded.value"
        self._change(f"INSERT INTO {self._table} VALUES (?, ?, ?) {upsert}", key, value)

    def remove(self, key: str) -> bool:
        """Delete an entry, and return whether it existed."""
        return self._change(f"DELETE FROM {self._table} WHERE name = ? AND key = ?", key)

    def clear(self) -> None:
        self._change(f"DELETE FROM {self._table} WHERE name = ?")

    def _change(self, statement: str, *parameters: str) -> bool:
        return bool(self._database.execute(statement, [self._name, *parameters]).rowcount > 0)
