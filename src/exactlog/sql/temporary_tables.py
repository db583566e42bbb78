"""Decides whether the calls of a batch can share a commit, although they use temporary tables of PostgreSQL.

A handler may fill such a table, merge it into another, and rely on `ON COMMIT` to empty or drop it. In a shared
transaction, the next call would merge the same rows again. The catalog does not show a table's `ON COMMIT`. But a table
that existed at the start of the transaction has survived a commit, and so have its rows. So a call must commit before
the next one only if the tables, or which of them have rows, differ from that start.

Most sessions have no temporary table, and a statement after each record would slow them down. They are checked only
after the first and the last call of a batch. If the second check finds a table, the batch is repeated.
"""

from typing import Final

from exactlog.sql.database import Database
from exactlog.sql.errors import SharedCommitError

_TABLES: Final = (
    "SELECT objid::regclass::text, has_table_privilege(objid, 'SELECT') FROM pg_depend "
    "WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema() "
    "AND classid = 'pg_class'::regclass AND (SELECT relkind FROM pg_class WHERE oid = objid) = 'r'"
)
"""Lists the session's tables through pg_depend, because no index of pg_class starts with the schema."""


class TemporaryTables:
    """The temporary tables of one run. With `checks_each_call`, no batch is ever repeated."""

    def __init__(self, database: Database, *, checks_each_call: bool) -> None:
        self._database = database
        self._checks_each_call = checks_each_call
        self._are_used = False  # it outlasts the session, which a repeated batch replaces
        self._at_start: dict[str, bool | None] = {}
        self._has_skipped_check = self._has_checked = False

    def begin(self) -> None:
        """Call this before the first call of a transaction."""
        self._has_skipped_check = self._has_checked = False
        self._at_start = self._have_rows() if self._are_used else {}

    def needs_commit(self) -> bool:
        """Return whether a successful call must commit before the next one."""
        if not self._are_used:
            if self._has_checked and not self._checks_each_call:
                self._has_skipped_check = True
                return False
            if not self._check_session():
                return False
        have_rows = self._have_rows()
        return have_rows != self._at_start or None in have_rows.values()

    def end(self) -> None:
        """Call this after the last call of a transaction. Raises `SharedCommitError`."""
        if self._has_skipped_check and self._check_session():
            raise SharedCommitError("a call has created a temporary table")

    def _check_session(self) -> bool:
        """Return whether the session has ever created a temporary table. SQLite has no `ON COMMIT`."""
        self._has_checked = True
        if self._database.dialect == "postgresql":
            [(self._are_used,)] = self._database.execute("SELECT pg_my_temp_schema() <> 0").fetchall()
        return self._are_used

    def _have_rows(self) -> dict[str, bool | None]:
        """Return whether each table has rows. It is None if the handler has taken a role that may not read it."""
        execute = self._database.execute
        return {
            name: bool(execute(f"SELECT 1 FROM {name} LIMIT 1").fetchall()) if is_readable else None  # noqa: S608
            for name, is_readable in execute(_TABLES).fetchall()
        }
