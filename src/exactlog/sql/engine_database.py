"""A connection from an application's SQLAlchemy engine, to SQLite or PostgreSQL."""

import re
import sqlite3
import warnings
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final

from sqlalchemy import Connection, Engine, Result, StaticPool, event, exc
from sqlalchemy.engine import ExceptionContext

from exactlog.core.journal.errors import JournalInputError, Retriable
from exactlog.sql import postgres_rules, sqlite_database
from exactlog.sql.database import Database
from exactlog.sql.errors import RejectedError
from exactlog.sql.isolation import SnapshotGuard
from exactlog.sql.runner import HandlerRunner, HandlerThread
from exactlog.sql.unsaved_changes import UNSAVED, take_unsaved_changes, warning_about_unsaved_changes

_HINT: Final = "pass an engine for a SQLite file, or for PostgreSQL with psycopg, psycopg2 or asyncpg"
_WRITE: Final = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)

_lent: Final[ContextVar[Sequence[tuple[Connection, bool]]]] = ContextVar("exactlog_lent_connection", default=())
"""The running handler's connection, and `is_strict`. It is emptied afterwards, because a task may have inherited it."""


def engine_database(engine: object) -> Database:
    """Return the database of an engine, without connecting to it. Raises `JournalInputError`."""
    if not isinstance(engine, Engine) or engine.dialect.is_async:
        raise JournalInputError(
            f"database must be a URL, an Engine or an AsyncEngine, not {type(engine).__name__}", hint=_HINT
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
    if not event.contains(engine, "before_cursor_execute", _warn_if_bypassing):
        event.listen(engine, "before_cursor_execute", _warn_if_bypassing)
        event.listen(engine, "handle_error", _report_error)
    return classes[engine.driver](engine)


def _warn_if_bypassing(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    """Warn or fail if a handler writes through another connection of the same engine."""
    for lent, is_strict in _lent.get():
        if connection is not lent and connection.engine is lent.engine and _WRITE.match(statement):
            message = (
                "a handler writes through a connection of its own, so the write is applied again if the "
                "batch is repeated; use Session(db), or pass bind=db to your sessionmaker's call"
            )
            if is_strict:
                raise RuntimeError(message)
            warnings.warn(message, RuntimeWarning, stacklevel=1)


def _guard_of(connection: Connection) -> SnapshotGuard:
    """Return a connection's guard, which is attached on first use."""
    attached: SnapshotGuard | None = connection.get_execution_options().get("exactlog_guard")
    if attached is not None:
        return attached
    guard = SnapshotGuard()
    connection.execution_options(exactlog_guard=guard)
    event.listen(
        connection, "before_cursor_execute", lambda _db, _cursor, statement, *_: guard.note_statement(statement)
    )
    return guard


def _report_error(context: ExceptionContext) -> None:
    """Pass an error to its connection's guard. SQLAlchemy has this event only for a whole engine."""
    if context.connection is not None and (guard := context.connection.get_execution_options().get("exactlog_guard")):
        guard.note_error(_sqlstate(context.original_exception))


class EngineDatabase(ABC):
    """See `Database`. A reader borrows a pooled connection, and a writer takes its own out of the pool for good."""

    error: type[Exception] = exc.DBAPIError
    is_strict = False
    """Whether a handler's write through another connection fails. Otherwise it only causes a warning."""
    _placeholder: str
    _has_table: str
    _isolation_level: str

    def __init__(self, engine: Engine) -> None:
        self.label = f"the database {engine.url.set(query={}).render_as_string(hide_password=True)}"
        self.dialect = engine.name
        self._engine = engine
        self._connection: Connection | None = None
        self._driver: Any = None
        self._is_lent = False

    def execute(self, statement: str, parameters: Sequence[str] = ()) -> Result[Any]:
        statement = self._with_placeholders(statement)
        if self._connection is None:
            with self._connect() as borrowed:
                return borrowed.exec_driver_sql(statement, tuple(parameters)).freeze()()
        if self._connection.in_transaction():
            return self._connection.exec_driver_sql(statement, tuple(parameters))
        if self._is_lent and not self._connection.invalidated:
            raise RuntimeError(
                "the handler or its failed Session has rolled back the batch's transaction; to continue after "
                "an error, put the statements in `with session.begin_nested():`"
            )
        with self._connection.begin():
            return self._connection.exec_driver_sql(statement, tuple(parameters)).freeze()()

    def execute_all(self, statements: Sequence[str]) -> None:
        for statement in ["; ".join(statements)] if self._engine.driver.startswith("psycopg") else statements:
            self.execute(statement)

    def runner(self, name: str) -> HandlerRunner:
        return HandlerThread(name)

    def has_table(self, name: str) -> bool:
        return bool(self.execute(self._has_table, [name]).fetchall())

    @contextmanager
    def transaction(self, lock: str, *, is_exclusive: bool) -> Iterator[None]:
        is_committing = False
        try:
            # Inside this block, SQLAlchemy rejects every statement after a handler's rollback.
            with self._own_connection().begin():
                self._begin(lock, is_exclusive=is_exclusive)
                yield
                is_committing = True
        except exc.DBAPIError as error:
            if is_committing and not self.is_outage(error):  # a deferred constraint or trigger
                raise RejectedError(error) from error
            raise

    @contextmanager
    def lent(self) -> Iterator[Any]:
        connection = self._own_connection()
        lent = [(connection, self.is_strict)]
        _lent.set(lent)
        self._is_lent = True
        try:
            with warning_about_unsaved_changes(connection):
                yield connection
        finally:
            lent.clear()
            self._is_lent = False

    def take_lost_write(self) -> str:
        """Describe a write that a handler has left undone since the last call, or return an empty text."""
        return UNSAVED if take_unsaved_changes(self._connection) else ""

    def sqlstate(self, error: BaseException) -> str:
        return _sqlstate(error)

    def close(self) -> None:
        connection = self._connection
        self._connection = None
        self._driver = None
        if connection is not None:
            connection.close()

    @abstractmethod
    def is_outage(self, error: Exception) -> bool: ...

    @abstractmethod
    def _configure(self) -> None:
        """Prepare the driver's connection for a writer."""

    @abstractmethod
    def _begin(self, lock: str, *, is_exclusive: bool) -> None:
        """Take the locks of a new transaction."""

    def _with_placeholders(self, statement: str) -> str:
        return statement.replace("?", self._placeholder)

    def _connect(self) -> Connection:
        try:
            return self._engine.connect()
        except exc.TimeoutError as error:
            raise Retriable(f"{self.label}: {error}", hint="enlarge the engine's pool") from error

    def _own_connection(self) -> Connection:
        if self._connection is None:
            self._connection = self._connect()
            self._connection.execution_options(isolation_level=self._isolation_level)  # it may have been AUTOCOMMIT
            self._driver = self._connection.connection.driver_connection
            self._connection.detach()
            event.listen(self._connection, "commit", self._check_commit)
            self._configure()
        return self._connection

    def _check_commit(self, _: Connection) -> None:
        if self._is_lent:
            raise exc.InvalidRequestError(postgres_rules.NO_COMMIT)


class SqliteEngine(EngineDatabase):
    """An engine for a SQLite file."""

    _placeholder = "?"
    _has_table = sqlite_database.HAS_TABLE
    _isolation_level = "SERIALIZABLE"

    def identity(self, table: str) -> str:  # noqa: ARG002
        file = self.execute("SELECT file FROM pragma_database_list WHERE name = 'main'").scalar_one()
        return str(Path(file).stat().st_ino)

    def is_in_transaction(self) -> bool:
        return bool(self._driver.in_transaction)

    def is_outage(self, error: Exception) -> bool:
        return sqlite_database.result_code(_driver_error(error)) in sqlite_database.OUTAGES

    def is_denied(self, error: Exception) -> bool:
        return sqlite_database.result_code(_driver_error(error)) in sqlite_database.DENIED

    def _configure(self) -> None:
        if legacy := getattr(sqlite3, "LEGACY_TRANSACTION_CONTROL", None):  # from Python 3.12 on
            self._driver.autocommit = legacy
        self._driver.rollback()
        for pragma in sqlite_database.PRAGMAS:
            self._driver.execute(f"PRAGMA {pragma}").fetchall()
        self._driver.set_authorizer(self._authorize)

    def _begin(self, lock: str, *, is_exclusive: bool) -> None:  # noqa: ARG002  SQLite locks the whole file
        if not self._driver.in_transaction:  # the application's own listener may have begun it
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
    _isolation_level = "READ COMMITTED"

    def identity(self, table: str) -> str:
        return str([tuple(self.execute(postgres_rules.IDENTITY, [table]).one())])

    @contextmanager
    def transaction(self, lock: str, *, is_exclusive: bool) -> Iterator[None]:
        connection = self._own_connection()
        guard = _guard_of(connection)
        # SET TRANSACTION would fail if the application's own listener has begun the transaction with a query.
        level: Any = postgres_rules.isolation_level(is_exclusive=is_exclusive)
        adapter: Any = connection.connection.dbapi_connection
        connection.dialect.set_isolation_level(adapter, level)
        with super().transaction(lock, is_exclusive=is_exclusive):
            guard.begin(is_exclusive=is_exclusive)
            yield
            guard.check()

    @contextmanager
    def lent(self) -> Iterator[Any]:
        self.execute(postgres_rules.FORBID_COMMIT)
        with super().lent() as connection:
            yield connection
        self.execute(postgres_rules.ALLOW_COMMIT)

    def is_in_transaction(self) -> bool:
        in_transaction = 2  # libpq's PQTRANS_INTRANS
        return bool(self._driver.info.transaction_status == in_transaction)

    def is_outage(self, error: Exception) -> bool:
        if state := self.sqlstate(error):
            return state.startswith(postgres_rules.OUTAGES)
        if isinstance(error, exc.DBAPIError) and error.connection_invalidated:
            return True
        return isinstance(_driver_error(error), self._engine.dialect.loaded_dbapi.OperationalError)

    def is_denied(self, error: Exception) -> bool:
        return self.sqlstate(error) == postgres_rules.DENIED

    def _configure(self) -> None:
        if self._engine.driver == "psycopg":  # psycopg2 prepares no statements
            from exactlog.sql.postgres_driver import is_pooled  # noqa: PLC0415  optional dependency

            if is_pooled(self._driver):
                self._driver.prepare_threshold = None
            self._driver.rollback()

    def _begin(self, lock: str, *, is_exclusive: bool) -> None:
        self.execute(postgres_rules.opening_statements(lock, is_exclusive=is_exclusive))


def _driver_error(error: BaseException) -> BaseException | None:
    return error.orig if isinstance(error, exc.DBAPIError) else error


def _sqlstate(error: BaseException) -> str:
    cause = _driver_error(error)
    return getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None) or ""
