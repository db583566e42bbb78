"""Finds rows that wait in the outbox of another schema, where no relay looks.

That happens when a migration has run for each tenant, because `send` writes to the first outbox on its `search_path`.
A second outbox whose relay has yet to start is correct, so this is reported, and stops nothing.
"""
# ruff: noqa: S608  PostgreSQL has quoted the schemas' names

import logging
from collections.abc import Sequence
from time import monotonic
from typing import Final

from exactlog.core.model.errors import ExactlogError
from exactlog.eos.outbox.outbox_format import ROWS, STATE, RelayState, decode
from exactlog.eos.outbox.tables import OutboxTables

_logger = logging.getLogger("exactlog.eos")

OLD_MS: Final = 10_000
_NAMED_MAX: Final = 5
_STEP_S: Final = 0.05
_ROUND_S: Final = 5.0
_READABLE: Final = f"""
    SELECT quote_ident(nspname) FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname IN ('{ROWS}', '{STATE}') AND pg_class.oid <> to_regclass('{ROWS}')
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(pg_class.oid, 'SELECT')
    GROUP BY nspname HAVING count(*) = 2 ORDER BY nspname"""


class OtherSchemas:
    """Checks the schemas that the role may read. A database can have thousands, so a relay does that in steps."""

    def __init__(self, tables: OutboxTables) -> None:
        self._tables = tables
        self._found: set[str] = set()
        self._unchecked: list[str] = []
        self._round_at = 0.0

    def without_relay(self) -> list[str]:
        """Check all schemas, and return those that have old rows and no relay."""
        return list(filter(self._lacks_relay, self._readable()))

    def step(self) -> list[str]:
        """Check the next schemas, and return all that lacked a relay at their last check."""
        if not self._unchecked and monotonic() >= self._round_at:
            self._unchecked, self._round_at = self._readable(), monotonic() + _ROUND_S
            self._found.intersection_update(self._unchecked)
        deadline = monotonic() + _STEP_S
        while self._unchecked and monotonic() < deadline:
            schema = self._unchecked.pop()
            (self._found.add if self._lacks_relay(schema) else self._found.discard)(schema)
        return sorted(self._found)

    def _readable(self) -> list[str]:
        return [name for (name,) in self._tables.query(_READABLE)] if self._tables.is_postgres else []

    def _lacks_relay(self, schema: str) -> bool:
        tables = self._tables
        first = f"SELECT created_ms FROM {schema}.{ROWS} ORDER BY number LIMIT 1"
        try:
            with tables.translating(), tables.db.transaction(None):
                tables.query("SELECT set_config('lock_timeout', '50', true)")  # a migration must not block this relay
                [(now_ms, created_ms, stored)] = tables.query(
                    f"SELECT {tables.now_ms}, ({first}), (SELECT value FROM {schema}.{STATE} WHERE id = 1)"
                )
            state = stored and decode(RelayState, stored, where=f"the table {schema}.{STATE}")
        except ExactlogError as error:
            _logger.info("The outbox in the schema %s is not checked: %s", schema, error)
            return False
        has_relay = state and now_ms - state.renewed_ms < max(state.lease_ms, OLD_MS)
        return created_ms is not None and now_ms - created_ms >= OLD_MS and not has_relay


def describe_missing_relays(schemas: Sequence[str]) -> str:
    """Complete the sentence "It waits for ..."."""
    further = f" and {len(schemas) - _NAMED_MAX} more" if len(schemas) > _NAMED_MAX else ""
    return (
        f"a relay in the schema {', '.join(schemas[:_NAMED_MAX])}{further}, where another outbox has old rows. "
        "Run one with that search_path and a name of its own"
    )
