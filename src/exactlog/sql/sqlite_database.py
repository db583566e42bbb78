"""A connection to SQLite.

A handler's rows must commit only with the worker's position, and SQLite has two ways to commit them earlier. The
handler can send COMMIT, which the authorizer denies. Or an error such as that of `INSERT OR ROLLBACK` ends the
transaction, the handler catches it, and each later statement commits on its own. The repeated batch would write those
rows again, so a lent connection checks before every statement that its transaction is still open.
"""

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from typing import Any, Final, Self, cast

from exactlog.sql.errors import RejectedError
from exactlog.sql.guard import ENDED, Guard
from exactlog.sql.runner import HandlerRunner, HandlerThread
from exactlog.user_paths import user_path

_BUSY_TIMEOUT_MS: Final = 5_000
_IN_PROGRESS: Final = "SQL statements in progress"
PRAGMAS: Final = ("journal_mode = WAL", "synchronous = FULL", "fullfsync = ON", "secure_delete = ON")
HAS_TABLE: Final = "SELECT 1 FROM sqlite_master WHERE name = ?"
DENIED: Final = {sqlite3.SQLITE_READONLY, sqlite3.SQLITE_PERM}
OUTAGES: Final = {
    sqlite3.SQLITE_BUSY,
    sqlite3.SQLITE_PROTOCOL,
    sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_NOMEM,
    sqlite3.SQLITE_IOERR,
}


def result_code(error: object) -> int:
    """Return SQLite's primary result code of an error, or 0.

    An unread RETURNING or an open blob makes a savepoint or a commit fail with SQLITE_BUSY. Waiting does not end that,
    so the code of an ordinary error is returned for it.
    """
    code: int = getattr(error, "sqlite_errorcode", 0) & 0xFF
    return sqlite3.SQLITE_ERROR if code == sqlite3.SQLITE_BUSY and _IN_PROGRESS in str(error) else code


def is_busy(error: BaseException) -> bool:
    """Return whether an error of the driver or of SQLAlchemy means that another connection has locked the file."""
    return result_code(getattr(error, "orig", error)) == sqlite3.SQLITE_BUSY


class _Cursor(sqlite3.Cursor):
    def execute(self, *args: Any) -> Self:  # noqa: ANN401  the driver's arguments
        cast("_Connection", self.connection).check_not_ended()
        return super().execute(*args)

    def executemany(self, *args: Any) -> Self:  # noqa: ANN401  the driver's arguments
        cast("_Connection", self.connection).check_not_ended()
        return super().executemany(*args)


class _Connection(sqlite3.Connection):
    is_lent = False

    def check_not_ended(self) -> None:
        """Reject a handler's statement after an error has rolled back, because it would commit on its own.

        The authorizer cannot do that, because SQLite does not ask it about a cached statement.
        """
        if self.is_lent and not self.in_transaction:
            raise RuntimeError(ENDED)

    def cursor(self, factory: Any = _Cursor) -> Any:  # noqa: ANN401  the driver's arguments
        return super().cursor(factory)

    def execute(self, *args: Any) -> sqlite3.Cursor:  # noqa: ANN401  the driver's arguments
        self.check_not_ended()  # here, because the cursor's own method would slow down each statement
        return sqlite3.Cursor.execute(super().cursor(_Cursor), *args)

    def executemany(self, *args: Any) -> sqlite3.Cursor:  # noqa: ANN401  the driver's arguments
        return super().cursor(_Cursor).executemany(*args)

    def execute_all(self, statements: Sequence[str]) -> None:
        """Check only once, and reuse a cursor, because this runs for each record.

        It is a method because a tracer replaces the connection with a proxy, which `sqlite3`'s own functions reject.
        """
        self.check_not_ended()
        for statement in statements:
            self._own_cursor.execute(statement)

    @cached_property
    def _own_cursor(self) -> sqlite3.Cursor:
        return sqlite3.Cursor(self)

    def executescript(self, script: str, /) -> sqlite3.Cursor:
        """Run a script inside the open transaction. The standard method would commit that transaction first."""
        cursor, statement = super().cursor(_Cursor), ""
        for part in script.split(";"):
            statement += part + ";"
            if sqlite3.complete_statement(statement):
                cursor.execute(statement)
                statement = ""
        return cursor.execute(statement[:-1])


class SqliteDatabase:
    """A `Database` in a SQLite file. A write transaction locks the whole file, so it needs no named lock."""

    dialect = "sqlite"
    error: type[Exception] = sqlite3.Error

    def __init__(self, path: str) -> None:
        self.label = f"the SQLite database {path}"
        self.guard = Guard(self.label)
        self._path = user_path(path)
        self._connection: _Connection | None = None
        self._is_configured = False
        self._has_denied = False

    def execute(self, statement: str, parameters: Sequence[str] = ()) -> sqlite3.Cursor:
        """See `Database`."""
        cursor: _Cursor = self._connected().cursor()
        cursor.row_factory = None  # a handler may have set one on the connection
        return cursor.execute(statement, parameters)

    def execute_all(self, statements: Sequence[str]) -> None:
        """See `Database`."""
        self._connected().execute_all(statements)

    def runner(self, name: str) -> HandlerRunner:
        """See `Database`."""
        return HandlerThread(name)

    def has_table(self, name: str) -> bool:
        """See `Database`."""
        return self._path.exists() and bool(self.execute(HAS_TABLE, [name]).fetchall())

    def identity(self, table: str) -> str:  # noqa: ARG002
        """See `Database`."""
        return str(self._path.stat().st_ino)

    @contextmanager
    def transaction(self, lock: str | None) -> Iterator[None]:  # noqa: ARG002
        """See `Database`."""
        if not self._is_configured:  # only a writer changes the file's journal mode
            for pragma in (*PRAGMAS, "foreign_keys = ON"):
                self.execute(f"PRAGMA {pragma}").fetchall()
            self._is_configured = True
        self.execute("BEGIN IMMEDIATE")
        yield  # after an error the caller closes the connection, which rolls back
        try:
            self._connected().commit()
        except sqlite3.Error as error:
            if isinstance(error, sqlite3.IntegrityError) or _IN_PROGRESS in str(error):
                raise RejectedError(error) from error  # by a deferred constraint, or a handler's unfinished write
            raise

    @contextmanager
    def lent(self) -> Iterator[sqlite3.Connection]:
        """See `Database`."""
        connection = self._connected()
        connection.is_lent = True
        self._has_denied = False
        try:
            yield connection
        except RejectedError as error:
            if self._has_denied:
                reason = "the handler must not commit, roll back or use `with db:`, because exactlog commits"
                raise RejectedError(sqlite3.ProgrammingError(reason)) from error
            raise
        finally:
            connection.is_lent = False

    def is_in_transaction(self) -> bool:
        """See `Database`."""
        return self._connected().in_transaction

    def take_lost_write(self, *, has_failed: bool) -> str:  # noqa: ARG002  the driver runs each statement immediately
        return ""

    def is_in_statement(self) -> bool:
        """See `Database`."""
        return False

    def is_outage(self, error: Exception) -> bool:
        """See `Database`."""
        return result_code(error) in OUTAGES

    def sqlstate(self, error: BaseException) -> str:  # noqa: ARG002
        """See `Database`."""
        return ""

    def is_denied(self, error: Exception) -> bool:
        """See `Database`."""
        return result_code(error) in DENIED

    def close(self) -> None:
        """See `Database`. SQLite defers a close while a cursor has unread rows, so only a rollback frees the lock."""
        if self._connection is not None:
            with suppress(sqlite3.Error):  # a handler may have closed it
                self._connection.rollback()
        connection, self._connection, self._is_configured = self._connection, None, False
        if connection is not None:
            connection.close()

    def _connected(self) -> _Connection:
        if self._connection is None:
            timeout_s = (self.guard.lock_wait_ms_max or _BUSY_TIMEOUT_MS) / 1000
            # An async handler uses the connection in the event loop's thread, while the handler thread waits for it.
            self._connection = sqlite3.connect(
                self._path, timeout=timeout_s, isolation_level=None, check_same_thread=False, factory=_Connection
            )
            self._connection.set_authorizer(self._authorize)
        return self._connection

    def _authorize(self, action: int, *_: str | None) -> int:
        """Deny COMMIT and ROLLBACK in user code. SQLite asks when it compiles a statement, and ours are not cached."""
        connection = self._connected()
        if connection.is_lent and (action == sqlite3.SQLITE_TRANSACTION or not connection.in_transaction):
            self._has_denied = True
            return sqlite3.SQLITE_DENY
        return sqlite3.SQLITE_OK
