"""A connection from an application's SQLAlchemy engine, to SQLite or PostgreSQL.

The application uses the same engine for its own work. A worker changes its connection's settings, and a handler may
leave it in any state, so it never returns to the pool. See `engine_connections.py`.

SQLAlchemy's view of a transaction can differ from the database's. After a handler's raw ROLLBACK, for example, it still
believes that the transaction is open, and later writes could commit without the earlier ones. So a listener asks the
driver itself before each statement, and another passes each error to the `Guard`.
"""

import sqlite3
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from typing import Any, Final, cast

from sqlalchemy import Connection, Engine, Result, StaticPool, event, exc
from sqlalchemy.engine import ExceptionContext
from sqlalchemy.pool import PoolProxiedConnection

from exactlog.core.journal.errors import JournalInputError, Retriable
from exactlog.keepalive import restoring_keepalive
from exactlog.sql import postgres_rules, sqlite_database
from exactlog.sql.bypasses import OWN_OPTION, check_statement, watching_for_bypasses
from exactlog.sql.database import Database
from exactlog.sql.engine_connections import (
    CREATOR,
    Connect,
    Detachable,
    finished,
    new_connection,
    prepare_for_new_connections,
    restore_settings,
    settings_of,
)
from exactlog.sql.errors import RejectedError
from exactlog.sql.guard import Guard
from exactlog.sql.isolation import take_turn
from exactlog.sql.postgres_servers import (
    Access,
    Parameters,
    Select,
    connect_to_writable,
    keep_libpq_alive,
    session_access,
    with_connect_timeout,
)
from exactlog.sql.runner import HandlerRunner, HandlerThread
from exactlog.sql.unsaved_changes import UNSAVED, forget_sessions, take_unsaved_changes, watching_sessions

_HINT: Final = "pass an engine for a SQLite file, or for PostgreSQL with psycopg, psycopg2 or asyncpg"
_ROLLED_BACK: Final = (
    "the handler or its failed Session has rolled back the batch's transaction; to continue after "
    "an error, put the statements in `with session.begin_nested():`"
)
_IDLE: Final = 0
_ACTIVE: Final = 1
_IN_TRANSACTION: Final = 2
"""libpq's PQTRANS_IDLE, PQTRANS_ACTIVE and PQTRANS_INTRANS."""


def engine_database(engine: object) -> Database:
    """Return the database of an engine, without connecting to it. Raises `JournalInputError`."""
    if not isinstance(engine, Engine) or engine.dialect.is_async:
        raise JournalInputError(
            f"database must be a URL as a string, or an engine, not {type(engine).__name__}", hint=_HINT
        )
    return for_driver(engine, {"psycopg": PostgresEngine, "psycopg2": PostgresEngine, "pysqlite": SqliteEngine})


def for_driver(engine: Engine, classes: Mapping[str, Callable[[Engine], Database]]) -> Database:
    """Return the database of the class for an engine's driver. Raises `JournalInputError`."""
    if engine.driver not in classes:
        raise JournalInputError(f"exactlog cannot use the driver {engine.name}+{engine.driver}", hint=_HINT)
    is_in_memory = ":memory:" in (engine.url.database or ":memory:") or engine.url.query.get("mode") == "memory"
    if engine.name == "sqlite" and (is_in_memory or isinstance(engine.pool, StaticPool)):
        raise JournalInputError(
            "a worker needs a connection of its own, which an in-memory database or a StaticPool lacks", hint=_HINT
        )
    if not event.contains(engine, "before_cursor_execute", check_statement):
        event.listen(engine, "before_cursor_execute", check_statement)
        event.listen(engine, "handle_error", _report_error)
    return classes[engine.driver](engine)


def _report_error(context: ExceptionContext) -> None:
    """Pass an error to its connection's database. SQLAlchemy has this event only for a whole engine."""
    if context.connection is not None and (database := context.connection.get_execution_options().get(OWN_OPTION)):
        if context.sqlalchemy_exception is None and database.is_in_statement():
            # A signal handler has raised. A rollback would fail, and its error would pass for an outage.
            context.is_disconnect = True
            context.invalidate_pool_on_disconnect = False
        database.note_error(context.original_exception, is_disconnect=context.is_disconnect)


class EngineDatabase(ABC):
    """See `Database`. A reader borrows a pooled connection, and a writer takes its own out of the pool for good."""

    error: type[Exception] = exc.DBAPIError
    _placeholder: str
    _has_table: str

    def __init__(self, engine: Engine) -> None:
        self.label = f"the database {engine.url.set(query={}).render_as_string(hide_password=True)}"
        self.dialect = engine.name
        self.guard = Guard(self.label)
        self._engine = engine
        self._connection: Connection | None = None
        self._driver: Any = None
        self._closing = ExitStack()
        self._is_lent = False

    def execute(self, statement: str, parameters: Sequence[str] = ()) -> Result[Any]:
        statement = self._with_placeholders(statement)
        if self._connection is None and self.guard.lock_wait_ms_max is None:
            with self._connect(self._engine.connect) as borrowed, self._borrowing(borrowed.connection):
                return borrowed.exec_driver_sql(statement, tuple(parameters)).freeze()()
        connection = self._own_connection()
        if connection.in_transaction():
            return connection.exec_driver_sql(statement, tuple(parameters))
        if self._is_lent and not connection.invalidated:
            raise RuntimeError(_ROLLED_BACK)
        with connection.begin():
            return connection.exec_driver_sql(statement, tuple(parameters)).freeze()()

    def execute_all(self, statements: Sequence[str]) -> None:
        for statement in ["; ".join(statements)] if self._engine.driver.startswith("psycopg") else statements:
            self.execute(statement)

    def runner(self, name: str) -> HandlerRunner:
        return HandlerThread(name)

    def has_table(self, name: str) -> bool:
        return bool(self.execute(self._has_table, [name]).fetchall())

    @contextmanager
    def transaction(self, lock: str | None) -> Iterator[None]:
        is_committing = False
        try:
            # Inside this block, SQLAlchemy rejects every statement after a handler's rollback.
            with self._own_connection().begin():
                self._begin(lock)
                yield
                is_committing = True
        except exc.DBAPIError as error:
            if is_committing and not self.is_outage(error) and not self.is_denied(error):
                raise RejectedError(error) from error  # by a deferred constraint or trigger
            raise

    @contextmanager
    def lent(self) -> Iterator[Any]:
        connection = self._own_connection()
        self._is_lent = True
        try:
            with (
                watching_for_bypasses(connection, self.guard),
                watching_sessions(connection),
            ):
                yield connection
        except RejectedError as error:
            if isinstance(error.cause, exc.InvalidRequestError) and "on closed transaction" in str(error.cause):
                explained = exc.InvalidRequestError(_ROLLED_BACK)
                explained.__cause__ = error.cause
                raise RejectedError(explained) from error
            raise
        finally:
            self._is_lent = False
            if self.is_in_statement():
                connection.invalidate()  # a rollback would wait for the driver's lock

    def take_lost_write(self, *, has_failed: bool) -> str:
        if has_failed:
            forget_sessions(self._connection)
        return UNSAVED if take_unsaved_changes(self._connection, self.guard) else ""

    def note_error(self, error: BaseException, *, is_disconnect: bool) -> None:
        """Record an error of the driver, before a handler can catch it."""
        state = self.sqlstate(error)
        self.guard.note_error(error, state)
        # SQLAlchemy also disconnects after a handler's own cancellation or timeout, which is not an outage.
        is_lost = is_disconnect and isinstance(error, Exception) and self.is_outage(error)
        if is_lost and not self.guard.fatal_limit and state not in postgres_rules.LIMITS:
            self.guard.failure = Retriable(f"{self.label}: {error}", hint="check that the database is available")

    def is_in_statement(self) -> bool:
        """See `Database`. psycopg can be interrupted in a statement, but the other blocking drivers wait in C code."""
        is_psycopg = self._engine.driver == "psycopg" and self._driver is not None
        return is_psycopg and self._driver.info.transaction_status == _ACTIVE

    def sqlstate(self, error: BaseException) -> str:
        return postgres_rules.sqlstate_of(error)

    def close(self) -> None:
        connection, self._connection = self._connection, None
        try:
            with self._closing:
                if connection is not None:
                    connection.close()
        finally:
            self._driver = None
            self.guard.reset()

    @abstractmethod
    def is_outage(self, error: Exception) -> bool: ...

    @abstractmethod
    def is_denied(self, error: Exception) -> bool: ...

    @abstractmethod
    def _is_idle(self, driver: Any) -> bool:  # noqa: ANN401  the driver's connection
        """Return whether the database has no open transaction, whatever SQLAlchemy believes."""

    @abstractmethod
    def _leave_autocommit(self, connection: Connection) -> None:
        """Make a connection use transactions, also if its engine is set to AUTOCOMMIT."""

    @abstractmethod
    def _configure(self) -> None:
        """Prepare the driver's connection for a writer."""

    @abstractmethod
    def _begin(self, lock: str | None) -> None:
        """Take the locks of a new transaction."""

    def _with_placeholders(self, statement: str) -> str:
        return statement.replace("?", self._placeholder)

    def _connect(self, connect: Callable[[], Connection]) -> Connection:
        options: dict[str, Any] = {OWN_OPTION: self}
        try:
            return connect().execution_options(**options)
        except exc.TimeoutError as error:
            raise Retriable(f"{self.label}: {error}", hint="enlarge the engine's pool") from error

    def _borrowing(self, pooled: PoolProxiedConnection) -> AbstractContextManager[None]:  # noqa: ARG002
        """Prepare a connection's socket, and undo that before it returns to a pool of the application."""
        return nullcontext()

    def _check_out(self) -> PoolProxiedConnection:
        """Return the connection that a writer will detach from its pool."""
        return self._engine.raw_connection()

    def _connect_detachable(self) -> Connection:
        base = self._engine.dialect.loaded_dbapi.Error
        try:
            pooled = self._check_out()
        except base as error:
            raise exc.DBAPIError.instance(None, None, error, base, dialect=self._engine.dialect) from error
        self._driver = driver = pooled.driver_connection
        self._closing.callback(self._close_driver, driver)
        self._closing.callback(self._engine.pool.dispatch.close_detached, pooled.dbapi_connection)
        self._closing.callback(pooled.detach)  # in case of an error before `_own_connection` does so
        self._closing.enter_context(self._borrowing(pooled))
        self._undo_at_close(restore_settings, driver, settings_of(driver))
        return Connection(self._engine, cast("PoolProxiedConnection", Detachable(pooled)))

    def _undo_at_close(self, undo: Callable[..., object], *arguments: object) -> None:
        @self._closing.callback
        def undo_if_usable() -> None:
            if not self.is_in_statement():  # it would wait for the driver's lock, and no pool keeps such a connection
                with suppress(self._engine.dialect.loaded_dbapi.Error, ValueError):  # it is closed or lost
                    finished(undo(*arguments))

    def _close_driver(self, driver: Any) -> None:  # noqa: ANN401  the driver's connection
        finished(driver.close())

    def _own_connection(self) -> Connection:
        if self._connection is None:
            self._connection = self._connect(self._connect_detachable)
            self._leave_autocommit(self._connection)
            self._connection.detach()
            self._watch(self._connection)
            self._configure()
        return self._connection

    def _watch(self, connection: Connection) -> None:
        event.listen(connection, "commit", self._check_commit)
        event.listen(connection, "before_cursor_execute", self._check_statement)

    def _check_statement(self, _db: Connection, _cursor: object, statement: str, *_: object) -> None:
        if self._is_lent and self._is_idle(self._driver):  # some drivers would now commit each write on its own
            self.guard.has_ended = True
        self.guard.check(statement)
        self.guard.note_statement()

    def _check_commit(self, _: Connection) -> None:
        if self._is_lent:
            raise exc.InvalidRequestError(postgres_rules.NO_COMMIT)


class SqliteEngine(EngineDatabase):
    """An engine for a SQLite file."""

    _placeholder = "?"
    _has_table = sqlite_database.HAS_TABLE

    def identity(self, table: str) -> str:  # noqa: ARG002
        file = self.execute("SELECT file FROM pragma_database_list WHERE name = 'main'").scalar_one()
        return str(Path(file).stat().st_ino)

    def is_in_transaction(self) -> bool:
        return bool(self._driver.in_transaction)

    def is_outage(self, error: Exception) -> bool:
        return sqlite_database.result_code(_driver_error(error)) in sqlite_database.OUTAGES

    def is_denied(self, error: Exception) -> bool:
        return sqlite_database.result_code(_driver_error(error)) in sqlite_database.DENIED

    def _is_idle(self, driver: Any) -> bool:  # noqa: ANN401  the driver's connection
        return not driver.in_transaction

    def _leave_autocommit(self, connection: Connection) -> None:
        connection.execution_options(isolation_level="SERIALIZABLE")

    def _pragma(self, pragma: str) -> Any:  # noqa: ANN401  the driver's rows
        return finished(finished(self._driver.execute(f"PRAGMA {pragma}")).fetchall())

    def _set_autocommit(self, mode: int) -> None:
        self._driver.autocommit = mode

    def _configure(self) -> None:
        self._set_autocommit(sqlite3.LEGACY_TRANSACTION_CONTROL)
        finished(self._driver.rollback())
        if (wait_ms := self.guard.lock_wait_ms_max) is not None:
            [row] = self._pragma("busy_timeout")
            [own_ms] = row.values() if isinstance(row, Mapping) else row  # a connection may have a row factory
            self._undo_at_close(self._pragma, f"busy_timeout = {own_ms}")
            self._pragma(f"busy_timeout = {wait_ms}")
        for pragma in sqlite_database.PRAGMAS:
            self._pragma(pragma)
        finished(self._driver.set_authorizer(self._authorize))
        self._undo_at_close(self._driver.set_authorizer, None)

    def _begin(self, lock: str | None) -> None:  # noqa: ARG002  SQLite locks the whole file
        if self._driver.in_transaction:
            # The application's listener has sent a BEGIN, which takes no lock. This pragma takes the write lock, needs
            # no table and changes no row.
            self.execute("PRAGMA incremental_vacuum(1)").close()
        else:
            self.execute("BEGIN IMMEDIATE")

    def _authorize(self, action: int, operation: str | None, *_: str | None) -> int:
        """Deny BEGIN and COMMIT in user code. ROLLBACK is allowed, because a Session sends it when its flush fails."""
        if self._is_lent and action == sqlite3.SQLITE_TRANSACTION and operation != "ROLLBACK":
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK


class PostgresEngine(EngineDatabase):
    """An engine for PostgreSQL."""

    _placeholder = "%s"
    _has_table = postgres_rules.HAS_TABLE
    _idle_since = inf
    """When the last statement ended. It is infinite while a statement runs that began within the idle limit."""
    _survived: BaseException | None = None
    """The last error after which the connection was still open."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine)
        prepare_for_new_connections(engine)

    def identity(self, table: str) -> str:
        return str([tuple(self.execute(postgres_rules.IDENTITY, [table]).one())])

    @contextmanager
    def lent(self) -> Iterator[Any]:
        self.execute(postgres_rules.FORBID_COMMIT)
        with super().lent() as connection:
            yield connection
        self.execute(postgres_rules.ALLOW_COMMIT)

    def is_in_transaction(self) -> bool:
        return bool(self._driver.info.transaction_status == _IN_TRANSACTION)

    def note_error(self, error: BaseException, *, is_disconnect: bool) -> None:
        if not is_disconnect:
            self._survived = error
            self._note_response()
        elif self._has_idled_too_long():
            self.guard.fatal_limit = postgres_rules.IDLE_TIMEOUT
        super().note_error(error, is_disconnect=is_disconnect)

    def is_outage(self, error: Exception) -> bool:
        cause = _driver_error(error)
        if state := self.sqlstate(error):
            return postgres_rules.is_outage(state, cause)
        if isinstance(error, exc.DBAPIError) and error.connection_invalidated:
            return True
        # psycopg has one class for a failed connection and for a statement that it cannot send.
        return isinstance(cause, self._engine.dialect.loaded_dbapi.OperationalError) and cause is not self._survived

    def is_denied(self, error: Exception) -> bool:
        return postgres_rules.is_denied(self.sqlstate(error), _driver_error(error))

    def _has_idled_too_long(self) -> bool:
        """Return whether the server has ended a handler's transaction for its lack of statements.

        The server sends an error before it closes the connection, but asyncpg drops an error that belongs to no
        request. Only the time then distinguishes a slow handler from an outage.
        """
        return self._is_lent and (monotonic() - self._idle_since) * 1000 >= postgres_rules.IDLE_MS_MAX

    def _check_statement(self, db: Connection, cursor: object, statement: str, *_: object) -> None:
        super()._check_statement(db, cursor, statement)
        if not self._has_idled_too_long():
            self._idle_since = inf

    def _note_response(self, *_: object) -> None:
        self._idle_since = monotonic()

    def _watch(self, connection: Connection) -> None:
        super()._watch(connection)
        event.listen(connection, "after_cursor_execute", self._note_response)

    @contextmanager
    def _borrowing(self, pooled: PoolProxiedConnection) -> Iterator[None]:
        driver = pooled.driver_connection
        socket = self._socket_of(driver)
        with nullcontext() if socket is None else restoring_keepalive(socket):
            self._keep_alive(driver)
            yield

    def _check_out(self) -> PoolProxiedConnection:
        def connect(select: Select) -> PoolProxiedConnection:
            return new_connection(self._engine, partial(self._open_selected, select))

        best: PoolProxiedConnection = connect_to_writable(connect, self._access_of, lambda each: each.invalidate())
        return best

    def _open_selected(self, select: Select, connect: Connect, parameters: Parameters, is_complete: bool) -> object:  # noqa: FBT001
        connection = self._open_host(connect, select(self._with_hosts(parameters) if is_complete else parameters))
        if CREATOR not in parameters:  # the `connect` listeners come before `_borrowing`
            self._keep_alive(self._engine.dialect.get_driver_connection(connection))
        return connection

    def _with_hosts(self, parameters: Parameters) -> Parameters:
        """Add the hosts that the driver would look up. psycopg2 gives each of them its own timeout."""
        if self._engine.driver == "psycopg2":
            return parameters
        from exactlog.sql.postgres_driver import with_listed_hosts  # noqa: PLC0415  optional dependency

        return with_listed_hosts(parameters)

    def _access_of(self, pooled: PoolProxiedConnection) -> Access:
        was_idle = self._is_idle(pooled.driver_connection)
        access = session_access(pooled)
        if was_idle:  # a rollback would undo the uncommitted SET of a `connect` listener
            pooled.rollback()
        return access

    def _close_driver(self, driver: Any) -> None:  # noqa: ANN401  the driver's connection
        super()._close_driver(driver)
        # psycopg's `close` does not return a lost connection, so its pool would shrink with each outage.
        if driver.closed and (pool := getattr(driver, "_pool", None)) is not None:
            finished(pool.putconn(driver))

    def _open_host(self, connect: Connect, parameters: Parameters) -> Any:  # noqa: ANN401  a DB-API connection
        return connect(**with_connect_timeout(parameters))

    def _keep_alive(self, driver: Any) -> None:  # noqa: ANN401  the driver's connection
        keep_libpq_alive(driver)

    def _socket_of(self, driver: Any) -> Any:  # noqa: ANN401  the driver's connection
        """Return an object with the connection's `fileno`, or None if the driver hides it."""
        return driver

    def _connect(self, connect: Callable[[], Connection]) -> Connection:
        try:
            return super()._connect(connect)
        except Exception as error:  # SQLAlchemy does not wrap all of asyncpg's errors
            if (rejection := postgres_rules.rejected_login(self.label, _driver_error(error) or error)) is None:
                raise
            raise rejection from error

    def _is_idle(self, driver: Any) -> bool:  # noqa: ANN401  the driver's connection
        return bool(driver.info.transaction_status == _IDLE)

    def _leave_autocommit(self, connection: Connection) -> None:
        adapter: Any = connection.connection.dbapi_connection
        if adapter.autocommit:
            connection.execution_options(isolation_level="READ COMMITTED")

    def _configure(self) -> None:
        if self._engine.driver == "psycopg":  # psycopg2 prepares no statements
            from exactlog.sql.postgres_driver import is_pooled  # noqa: PLC0415  optional dependency
            from exactlog.sql.psycopg_locks import reject_nested_statements  # noqa: PLC0415  optional dependency

            reject_nested_statements(self._driver)
            if is_pooled(self._driver):
                self._driver.prepare_threshold = None
            self._driver.rollback()

    def _begin(self, lock: str | None) -> None:
        connection = self._own_connection()
        # A restart discards the settings of the application's "begin" listeners, such as a tenant for row security.
        listeners = connection.dispatch.begin
        take_turn(self, lock, send=self._send, on_restart=(lambda: listeners(connection)) if listeners else None)

    def _send(self, statements: Sequence[str]) -> None:
        """Run statements in one request."""
        self.execute_all(statements)


def _driver_error(error: BaseException) -> BaseException | None:
    return error.orig if isinstance(error, exc.DBAPIError) else error
