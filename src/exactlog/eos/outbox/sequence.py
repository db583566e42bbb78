"""Checks the sequence that numbers the rows in PostgreSQL. Logical replication copies the rows without it."""
# ruff: noqa: S608  PostgreSQL has quoted the names

from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.eos.outbox.outbox_format import ROWS
from exactlog.eos.outbox.tables import OutboxTables

_READABLE: Final = f"""
    SELECT name, CAST(CAST(relnamespace AS regnamespace) AS text)
    FROM pg_class, pg_get_serial_sequence('{ROWS}', 'number') AS name
    WHERE oid = to_regclass('{ROWS}') AND has_sequence_privilege(name, 'SELECT')"""
_REPAIR: Final = (
    "DO $$ DECLARE behind bigint; late bigint; BEGIN LOCK {table}; behind := nextval('{sequence}'); "
    "PERFORM setval('{sequence}', greatest(behind, max(number))) FROM {table}; "
    "FOR late IN SELECT number FROM {table} WHERE number < behind "
    "AND created_ms > (SELECT created_ms FROM {table} ORDER BY number DESC LIMIT 1) ORDER BY number "
    "LOOP UPDATE {table} SET number = DEFAULT WHERE number = late; END LOOP; END $$"
)
"""Advances the sequence, and moves the rows that it has numbered since the copy to the end."""


def checked_sequence(tables: OutboxTables) -> int:
    """Return the last number that was assigned, or 0 if the role may not read it. Raises `ConfigError`."""
    if not tables.is_postgres or not (found := tables.query(_READABLE)):
        return 0
    [(sequence, schema)] = found
    # A sequence is read after the statement's snapshot was taken, so a concurrent commit cannot look ahead of it.
    [(assigned, is_behind)] = tables.query(
        f"SELECT assigned, EXISTS (SELECT FROM {ROWS} WHERE number > assigned) "
        f"FROM (SELECT last_value - CAST(NOT is_called AS integer) AS assigned FROM {sequence}) AS sequence"
    )
    if is_behind:
        repair = _REPAIR.format(table=f"{schema}.{ROWS}", sequence=sequence.replace("'", "''"))
        raise ConfigError(
            f"the sequence {sequence} in {tables.db.label} is behind the outbox's rows, as after logical replication, "
            "so new rows would overtake them",
            hint=f"As the table's owner, run: {repair}",
        )
    return int(assigned)
