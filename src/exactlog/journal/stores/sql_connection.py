"""The differences between SQL databases, as the statements in `sql_tables.py` see them."""

from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple, Protocol

PAGE_ROWS_MAX: Final = 1_000
"""Rows per page, the same as kafka-journal's fetch size."""
PAGE_BYTES_MAX: Final = 1 << 20
"""A page of events ends early when its payloads reach this size. It always has at least one row."""

Columns = tuple[Any, ...]


class Table(NamedTuple):
    """A table whose rows are written whole. Its first `key_length` columns are the primary key."""

    name: str
    columns: tuple[str, ...]
    key_length: int

    def names(self, start: int = 0, end: int | None = None) -> str:
        """Return a range of column names as an SQL list."""
        return ", ".join(f'"{name}"' for name in self.columns[start:end])


class SqlConnection(Protocol):
    """A connection that one thread uses for one job.

    Attributes:
        full_id: the SQL expression for the journal id of a head row. See `stored_id`.
    """

    full_id: str

    @property
    def server(self) -> object:
        """A value that changes when the database may have been replaced by an older copy."""

    def execute(self, statement: str, parameters: Columns = (), /) -> Iterable[Columns]:
        """Run a statement with `?` placeholders and return its rows."""

    def page(self, statement: str, parameters: Columns) -> tuple[Sequence[Columns], bool]:
        """Run an ordered query of event rows. Return its first page, and whether more rows may follow.

        The query must end with the columns `payload_txt`, `payload_bin` and `headers`.
        """

    def put(self, table: Table, rows: Iterable[Columns]) -> None:
        """Insert rows, replacing those with the same key. The ids in them are full ids."""

    def delete(self, table: str, condition: str, parameters: Columns) -> None:
        """Delete the rows that meet a condition. Raise `StoreAccessError` and delete none if one would remain."""

    def stored_id(self, key_id: str) -> str:
        """Return the value of the column `id` for a journal id, which may be too long for an index."""

    def lock(self, name: str) -> None:
        """Make the rest of the job one transaction, which no other job with this name overlaps."""
