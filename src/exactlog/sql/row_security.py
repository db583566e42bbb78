"""Finds out which rows PostgreSQL's row-level security lets the current role read and change.

A missing privilege fails a statement, but a policy only makes SELECT, UPDATE and DELETE skip rows. A table then looks
empty, or a deletion seems to succeed. The policies are in the catalog, which every role may read.
"""

import logging
from collections.abc import Iterable
from typing import Final, Literal

from exactlog.sql.database import Database
from exactlog.sql.errors import StoreAccessError

_log = logging.getLogger(__name__)

type Command = Literal["SELECT", "UPDATE", "DELETE"]

POLICIES: Final = """SELECT polcmd::text, polpermissive, pg_get_expr(polqual, polrelid)
    FROM to_regclass(?) AS checked LEFT JOIN pg_policy ON polrelid = checked AND EXISTS (
        SELECT FROM unnest(polroles) AS grantee WHERE coalesce(pg_has_role(nullif(grantee, 0), 'USAGE'), true))
    WHERE row_security_active(checked)"""
"""Lists the role's policies on a table. It returns no row if the role is exempt, and one of NULLs if it has none."""

ALL_ROWS: Final = "true"
_NO_ROWS: Final = "false"
_CODES: Final = {"SELECT": "r", "UPDATE": "w", "DELETE": "d"}

_warned: Final[set[tuple[str, str]]] = set()


class RowSecurity:
    """The role's policies on one table, from the rows of `POLICIES`. `label` names the database in messages."""

    def __init__(self, policies: Iterable[tuple[str, bool, str | None]], *, label: str, table: str) -> None:
        self._policies = list(policies)
        self._label = label
        self._table = table

    def condition(self, command: Command) -> str:
        """Return the SQL condition of the rows that a command reaches: any permissive policy, and all others."""
        if not self._policies:
            return ALL_ROWS
        permissive: list[str] = []
        restrictive: list[str] = []
        for code, is_permissive, condition in self._policies:
            if condition is not None and code in {"*", _CODES[command]}:
                (permissive if is_permissive else restrictive).append(condition)
        if set(permissive) <= {_NO_ROWS} or _NO_ROWS in restrictive:
            return _NO_ROWS
        allowed = ALL_ROWS if ALL_ROWS in permissive else " OR ".join(permissive)
        return " AND ".join(f"({each})" for each in (allowed, *restrictive) if each != ALL_ROWS) or ALL_ROWS

    def check_readable(self) -> None:
        """Raise `StoreAccessError` if the role can read no row, and warn once in a process if it may miss some."""
        condition = self.condition("SELECT")
        if condition == _NO_ROWS:
            raise rows_skipped("SELECT", label=self._label, table=self._table)
        if condition != ALL_ROWS and (self._label, self._table) not in _warned:
            _warned.add((self._label, self._table))
            _log.warning(
                "%s: row-level security can hide rows of the table %s from this role, and a hidden row counts as "
                "missing; check that the policies show every row that this program uses, or run: %s",
                *(self._label, self._table, _policy_for("SELECT", self._table)),
            )


def row_security_of(database: Database, table: str) -> RowSecurity:
    """Return the policies on a table. A missing table has none, and neither has one in SQLite."""
    policies = database.execute(POLICIES, [table]).fetchall() if database.dialect == "postgresql" else []
    return RowSecurity(policies, label=database.label, table=table)


def rows_skipped(command: Command, *, label: str, table: str) -> StoreAccessError:
    """Build the error for a statement that a policy keeps from rows which it must reach."""
    return StoreAccessError(
        f"{label}: row-level security does not let this role {command} rows of the table {table}",
        hint=f"disable it for that table, or remove any restrictive policy and run: {_policy_for(command, table)}",
    )


def _policy_for(command: Command, table: str) -> str:
    return f"CREATE POLICY exactlog_{command.lower()} ON {table} FOR {command} TO <role> USING (true)"
