"""Tells an application's tables from those that no handler writes."""

from collections.abc import Iterable
from typing import Final

STORE_TABLES: Final = ("setting", "metajournal", "journal", "pointer2", "snapshot")
OUTBOX_TABLES: Final = ("exactlog_outbox", "exactlog_outbox_ids", "exactlog_outbox_state")
_ALWAYS: Final = frozenset({"alembic_version", "django_migrations", *OUTBOX_TABLES})


def infrastructure_tables(names: Iterable[str]) -> frozenset[str]:
    """Return the tables of migration tools and an outbox, and those of a journal store if `names` has them all."""
    return _ALWAYS.union(STORE_TABLES) if set(STORE_TABLES) <= set(names) else _ALWAYS
