"""Finds the markers that have outlived all tables, as after `alembic downgrade base`.

Such a marker protects no view. A table must be both empty and newer than the marker: a migration can copy a table's
rows into a new one, and an old table can be an outbox that was drained.
"""

from typing import Final

from exactlog.sql.database import Database
from exactlog.sql.row_security import ALL_ROWS, row_security_of
from exactlog.sql.state_table import MARKER_PREFIX
from exactlog.sql.table_names import infrastructure_tables

_RELATIONS_NEWEST_FIRST: Final = {
    "sqlite": """
        SELECT name, '"' || replace(name, '"', '""') || '"', type = 'view' FROM sqlite_master
        WHERE type IN ('table', 'view') AND substr(name, 1, 7) <> 'sqlite_' ORDER BY rowid DESC""",
    "postgresql": """
        SELECT relname::text, oid::regclass::text, relkind = 'v' FROM pg_class
        WHERE (relkind IN ('r', 'f') OR relkind = 'v' AND pg_table_is_visible(oid))
        AND relnamespace::regnamespace::text !~ '^(pg_|information_schema)' ORDER BY pg_class.oid DESC""",
}


def stale_markers(database: Database) -> list[str]:
    """Return the markers that are older than every table, provided that all tables are empty."""
    relations = database.execute(_RELATIONS_NEWEST_FIRST[database.dialect]).fetchall()
    ignored = infrastructure_tables(name for name, _, _ in relations)
    tables = {}
    markers: list[str] = []
    for name, quoted, is_view in relations:
        if is_view and name.startswith(MARKER_PREFIX) and name.isidentifier():
            markers.append(name)
        elif not is_view and name not in ignored:
            tables[quoted] = name
            markers.clear()
    if all(name.startswith("exactlog_") for name in tables.values()):
        return []  # the database may only have held the positions of handlers whose effects are elsewhere
    if markers and any(_may_have_rows(database, table) for table in tables):
        return []
    return markers


def _may_have_rows(database: Database, table: str) -> bool:
    """Return False only for an empty table. If a policy can hide its rows, only an empty file proves that."""
    if row_security_of(database, table).condition("SELECT") != ALL_ROWS:
        return bool(database.execute("SELECT 1 WHERE pg_relation_size(to_regclass(?)) > 0", [table]).fetchall())
    return bool(database.execute(f"SELECT 1 FROM {table} LIMIT 1").fetchall())  # noqa: S608  quoted
