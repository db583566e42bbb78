"""The interface of a connection, whichever driver it uses."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from exactlog.sql.guard import Guard
from exactlog.sql.runner import HandlerRunner


class Database(Protocol):
    """One connection to a SQL database. It is opened on first use, and again after `close`.

    Attributes:
        label: the database's name in messages, without a password.
        dialect: "sqlite" or "postgresql".
        error: the base class of the driver's errors.
        guard: watches the connection's statements and errors.
    """

    label: str
    dialect: str
    error: type[Exception]
    guard: Guard

    def execute(self, statement: str, parameters: Sequence[str] = ()) -> Any:  # noqa: ANN401  the driver's cursor
        """Run a statement whose parameters are written as `?`, and return a cursor of tuples."""

    def execute_all(self, statements: Sequence[str]) -> None:
        """Run statements without parameters in the open transaction, in one round trip if the driver can."""

    def runner(self, name: str) -> HandlerRunner:
        """Return a new runner, in which all other methods must be called."""

    def has_table(self, name: str) -> bool:
        """Return whether a table or a view exists. This creates nothing."""

    def identity(self, table: str) -> str:
        """Return a text that differs between this database and a copy of it. The table must exist."""

    def transaction(self, lock: str | None) -> AbstractContextManager[None]:
        """Run a transaction that holds a named lock alone. Call it within `translating_errors`, which cleans up.

        With None, a transaction in PostgreSQL takes no lock. In SQLite, every transaction locks the whole file.
        """

    def lent(self) -> AbstractContextManager[Any]:
        """Yield the driver's connection for user code, which cannot commit the open transaction."""

    def take_lost_write(self, *, has_failed: bool) -> str:
        """Describe a write that a handler has left undone since the last call, or return an empty text.

        The connection must be lent. With `has_failed`, the handler's writes are discarded anyway.
        """

    def is_in_transaction(self) -> bool:
        """Return whether the transaction is still open and can commit."""

    def is_in_statement(self) -> bool:
        """Return whether a statement's unread result occupies the connection, so that no other one can be sent.

        An unfinished `stream` or `copy` of psycopg does that. It also holds the driver's lock, for which the next
        statement would wait forever. After an error, `lent` abandons such a connection.
        """

    def sqlstate(self, error: BaseException) -> str:
        """Return PostgreSQL's code of an error, or an empty text."""

    def is_outage(self, error: Exception) -> bool:
        """Return whether an error is due to the state of the database, and not to the statement."""

    def is_denied(self, error: Exception) -> bool:
        """Return whether an error is due to a missing right."""

    def close(self) -> None:
        """Close the connection, which rolls back an open transaction."""
