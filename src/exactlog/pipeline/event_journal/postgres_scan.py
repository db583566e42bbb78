"""A PostgreSQL event journal store that a task scans by key range."""

from exactlog.journal.stores.postgres_store import PostgresJournalStore
from exactlog.pipeline.event_journal.sql_scan import SqlKeyRange
from exactlog.sql.postgres_location import PostgresLocation


class PostgresKeyRange(SqlKeyRange, PostgresJournalStore):
    """A store whose `ids` and `due` cover only the given segments. Opening it does not create the tables."""

    def __init__(self, location: PostgresLocation, segments: frozenset[int]) -> None:
        super().__init__(location, may_create=False)
        self._segments = segments
