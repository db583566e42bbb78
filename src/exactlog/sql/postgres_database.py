"""A connection to PostgreSQL, with psycopg 3."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Self, cast

from exactlog.sql import postgres_rules as rules
from exactlog.sql.errors import RejectedError, StoreUrlError
from exactlog.sql.guard import Guard
from exactlog.sql.isolation import take_turn
from exactlog.sql.postgres_driver import check_parameters, connection_error, is_pooled, psycopg, with_listed_hosts
from exactlog.sql.postgres_location import PostgresLocation, postgres_location
from exactlog.sql.postgres_servers import (
    Parameters,
    connect_to_writable,
    keep_libpq_alive,
    selects_server,
    with_connect_timeout,
)
from exactlog.sql.psycopg_locks import reject_nested_statements
from exactlog.sql.runner import HandlerRunner, HandlerThread


class _Connection(psycopg.Connection[Any]):
    guard: Guard
    is_lent = False

    def wait(self, *args: Any, **options: Any) -> Any:  # noqa: ANN401  the driver's arguments
        """Report to the guard. psycopg sends every request through this method, also for COPY and other cursors."""
        self.guard.note_statement()
        try:
            return super().wait(*args, **options)
        except psycopg.Error as error:
            self.guard.note_error(error, error.sqlstate)
            raise
        finally:
            if self.is_lent and self.pgconn.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                self.guard.has_ended = True


class _Cursor(psycopg.Cursor[Any]):
    """Rejects statements once the transaction cannot commit."""

    def execute(self, query: Any, *args: Any, **options: Any) -> Self:  # noqa: ANN401  the driver's arguments
        cast("_Connection", self.connection).guard.check(query)
        return super().execute(query, *args, **options)

    def executemany(self, query: Any, *args: Any, **options: Any) -> None:  # noqa: ANN401  the driver's arguments
        cast("_Connection", self.connection).guard.check(query)
        super().executemany(query, *args, **options)


class PostgresDatabase:
    """A `Database` on a PostgreSQL server.

    Raises:
        StoreUrlError: the URL is malformed.
    """

    dialect = "postgresql"
    error: type[Exception] = psycopg.Error

    def __init__(self, url: str) -> None:
        self._location = location = postgres_location(url)
        if location != PostgresLocation(parameters=location.parameters):
            raise StoreUrlError(
                f"the URL of {location} has an option that only a store has: schema or request_timeout",
                hint="to select a schema, add ?options=-csearch_path%3DSCHEMA",
            )
        check_parameters(location)
        self.label = str(location)
        self.guard = Guard(self.label)
        self._connection: _Connection | None = None

    def execute(self, statement: str, parameters: Sequence[object] = ()) -> psycopg.Cursor[tuple[Any, ...]]:
        """See `Database`."""
        cursor = self._connected().cursor(row_factory=psycopg.rows.tuple_row)
        return cursor.execute(statement.replace("?", "%s"), parameters or None)

    def execute_all(self, statements: Sequence[str]) -> None:
        """See `Database`."""
        self._connected().execute("; ".join(statements), prepare=False)

    def runner(self, name: str) -> HandlerRunner:
        """See `Database`."""
        return HandlerThread(name)

    def has_table(self, name: str) -> bool:
        """See `Database`."""
        return bool(self.execute(rules.HAS_TABLE, [name]).fetchall())

    def identity(self, table: str) -> str:
        """See `Database`."""
        return str(self.execute(rules.IDENTITY, [table]).fetchall())

    @contextmanager
    def transaction(self, lock: str | None) -> Iterator[None]:
        """See `Database`."""
        is_committing = False
        connection = self._connected()
        connection.autocommit = False  # otherwise a write after the transaction has ended would commit on its own
        try:
            with connection.transaction():
                take_turn(self, lock, send=self.execute_all)
                yield
                is_committing = True
        except psycopg.Error as error:
            if is_committing and not self.is_outage(error) and not self.is_denied(error):
                raise RejectedError(error) from error  # by a deferred constraint or trigger
            raise
        finally:
            if connection.pgconn.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                connection.autocommit = True

    @contextmanager
    def lent(self) -> Iterator[psycopg.Connection[Any]]:
        """See `Database`."""
        self.execute(rules.FORBID_COMMIT)
        connection = self._connected()
        connection.is_lent = True
        try:
            yield connection
        except RejectedError as error:
            if isinstance(error.cause, psycopg.errors.InvalidTextRepresentation) and rules.NO_COMMIT in str(
                error.cause
            ):
                raise RejectedError(psycopg.ProgrammingError(rules.NO_COMMIT)) from None
            raise
        finally:
            connection.is_lent = False
            if self.is_in_statement():
                connection.close()  # a rollback would wait for the driver's lock
        self.execute(rules.ALLOW_COMMIT)

    def is_in_transaction(self) -> bool:
        """See `Database`."""
        return self._connected().pgconn.transaction_status == psycopg.pq.TransactionStatus.INTRANS

    def take_lost_write(self, *, has_failed: bool) -> str:  # noqa: ARG002  the driver runs each statement immediately
        return ""

    def is_in_statement(self) -> bool:
        """See `Database`."""
        return self._connected().pgconn.transaction_status == psycopg.pq.TransactionStatus.ACTIVE

    def is_outage(self, error: Exception) -> bool:
        """See `Database`."""
        if isinstance(error, RejectedError) or self._connection is None:
            return False
        return self._connection.broken or rules.is_outage(self.sqlstate(error), error)

    def sqlstate(self, error: BaseException) -> str:
        """See `Database`."""
        return (error.sqlstate or "") if isinstance(error, psycopg.Error) else ""

    def is_denied(self, error: Exception) -> bool:
        """See `Database`."""
        return rules.is_denied(self.sqlstate(error), error)

    def close(self) -> None:
        """See `Database`."""
        connection, self._connection = self._connection, None
        self.guard.reset()
        if connection is not None:
            connection.close()

    def _connected(self) -> _Connection:
        if self._connection is None:
            parameters = self._location.parameters
            may_want_standby = self.guard.lock_wait_ms_max is None and selects_server(parameters)
            try:
                if may_want_standby:
                    connection = self._open(parameters)
                else:
                    connection = connect_to_writable(lambda select: self._open(select(with_listed_hosts(parameters))))
            except psycopg.Error as error:
                raise connection_error(error, self._location) from None
            self._connection = connection
            if is_pooled(connection):
                connection.prepare_threshold = None
        return self._connection

    def _open(self, parameters: Parameters) -> _Connection:
        connection = _Connection.connect(autocommit=True, cursor_factory=_Cursor, **with_connect_timeout(parameters))
        connection.guard = self.guard
        keep_libpq_alive(connection)
        reject_nested_statements(connection)
        return connection
