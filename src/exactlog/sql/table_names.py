"""Tells an application's tables from those that no handler writes."""

from collections.abc import Iterable
from typing import Final

STORE_TABLES: Final = ("setting", "metajournal", "journal", "pointer2", "snapshot")
_MIGRATION_TABLES: Final = frozenset({"alembic_version", "django_migrations"})


def infrastructure_tables(names: Iterable[str]) -> frozenset[str]:
    """Return the names of migration tools' tables, and those of an event journal store if `names` has a whole one."""
    return _MIGRATION_TABLES.union(STORE_TABLES) if set(STORE_TABLES) <= set(names) else _MIGRATION_TABLES
