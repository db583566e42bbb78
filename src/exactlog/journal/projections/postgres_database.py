"""A projection's connection to PostgreSQL, with psycopg 3."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from exactlog.journal.projections import postgres_rules as rules
from exactlog.journal.projections.sql_target import TABLE
from exactlog.journal.projections.target import HandlerRunner, HandlerThread, RejectedError
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.postgres_driver import check_parameters, connection_error, is_pooled, psycopg
from exactlog.journal.stores.postgres_location import PostgresLocation, postgres_location

_DEFAULTS: Final = {"connect_timeout": 10, "keepalives_idle": 10, "tcp_user_timeout": 30_000}


class PostgresDatabase:
    """A `Database` on a PostgreSQL server.

    Raises:
        StoreUrlError: the URL is malformed.
    """

    error: type[Exception] = psycopg.Error

    def __init__(self, url: str) -> None:
        self._location = location = postgres_location(url)
        if location != PostgresLocation(parameters=location.parameters):
            raise StoreUrlError(
                f"the URL of {location} has an option that only a store has: schema or request_timeout",
                hint="to select the schema of a view, add ?options=-csearch_path%3DSCHEMA",
            )
        check_parameters(location)
        self.label = str(location)
        self._connection: psycopg.Connection[Any] | None = None

    def execute(self, statement: str, parameters: Sequence[object] = ()) -> psycopg.Cursor[tuple[Any, ...]]:
        """See `Database`."""
        cursor = self._connected().cursor(row_factory=psycopg.rows.tuple_row)
        return cursor.execute(statement.replace("?", "%s"), parameters or None)

    def runner(self, name: str) -> HandlerRunner:
        """See `Database`."""
        return HandlerThread(name)

    def has_table(self, name: str = TABLE) -> bool:
        """See `Database`."""
        return bool(self.execute(rules.HAS_TABLE, [name]).fetchall())

    def identity(self) -> str:
        """See `Database`."""
        return str(self.execute(rules.IDENTITY, [TABLE]).fetchall())

    @contextmanager
    def transaction(self, lock: str, *, is_exclusive: bool) -> Iterator[None]:
        """See `Database`."""
        is_committing = False
        try:
            with self._connected().transaction():
                self.execute(rules.opening_statements(lock, is_exclusive=is_exclusive))
                yield
                is_committing = True
        except psycopg.Error as error:
            if is_committing and not self.is_outage(error):  # a deferred constraint or trigger
                raise RejectedError(error) from error
            raise

    @contextmanager
    def lent(self) -> Iterator[psycopg.Connection[Any]]:
        """See `Database`."""
        self.execute(rules.FORBID_COMMIT)
        try:
            yield self._connected()
        except RejectedError as error:
            if isinstance(error.cause, psycopg.errors.InvalidTextRepresentation) and rules.NO_COMMIT in str(
                error.cause
            ):
                raise RejectedError(psycopg.ProgrammingError(rules.NO_COMMIT)) from None
            raise
        self.execute(rules.ALLOW_COMMIT)

    def is_in_transaction(self) -> bool:
        """See `Database`."""
        return self._connected().pgconn.transaction_status == psycopg.pq.TransactionStatus.INTRANS

    def is_outage(self, error: Exception) -> bool:
        """See `Database`."""
        if isinstance(error, RejectedError) or self._connection is None:
            return False
        return self._connection.broken or self.sqlstate(error).startswith(rules.OUTAGES)

    def sqlstate(self, error: BaseException) -> str:
        """See `Database`."""
        return (error.sqlstate or "") if isinstance(error, psycopg.Error) else ""

    def is_denied(self, error: Exception) -> bool:
        """See `Database`."""
        return isinstance(error, psycopg.errors.InsufficientPrivilege)

    def close(self) -> None:
        """See `Database`."""
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.close()

    def _connected(self) -> psycopg.Connection[Any]:
        if self._connection is None:
            options: dict[str, Any] = {**_DEFAULTS, **self._location.parameters}
            try:
                self._connection = psycopg.connect(autocommit=True, **options)
            except psycopg.Error as error:
                raise connection_error(error, self._location) from None
            # After waiting for a lock, each statement must see what the previous holder has committed.
            self._connection.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
            if is_pooled(self._connection):
                self._connection.prepare_threshold = None
        return self._connection
