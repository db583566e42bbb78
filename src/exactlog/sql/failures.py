"""Decides whether an error is due to an outage, another worker, the configuration or a handler.

Each cause has its own remedy, and a wrong choice is costly. If a bad input passes for an outage, it is repeated without
end. If an outage or a missing privilege passes for a bad input, every input is given up in turn. One error can fit
several causes, so a handler's error is tested in this order:

1. The guard has seen a conflict, our lock timeout or a lost connection: the batch is repeated.
2. The handler has exceeded a limit of time or size: its input fails. This precedes the test for an outage, because the
   server enforces some limits by closing the connection.
3. The database is unavailable: the worker waits.
4. A privilege is missing in the database: the worker stops.
5. Otherwise `client/handler_errors.py` decides.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from exactlog.client.handler_errors import interrupts_projection
from exactlog.core.journal.errors import Retriable
from exactlog.sql.database import Database
from exactlog.sql.errors import (
    ContentionError,
    LockTimeoutError,
    RejectedError,
    SerializationError,
    SharedCommitError,
    StoreAccessError,
    StoreRejectedError,
)
from exactlog.sql.guard import ENDED, UNFINISHED
from exactlog.sql.postgres_rules import CONFLICTS, LIMITS, LOCK_NOT_AVAILABLE, SNAPSHOT_LEVELS
from exactlog.sql.sqlite_database import is_busy

REPEATS_MAX: Final = 30
"""After this many `SerializationError`s in a row, a worker stops repeating immediately, and reports an outage."""


@contextmanager
def translating_errors(database: Database, *, owner: str, table: str) -> Iterator[None]:
    """Close the connection after an error, and translate the driver's errors. `owner` and `table` are for messages."""
    try:
        yield
    except BaseException as error:
        is_temporary = isinstance(error, Exception) and database.is_outage(error)
        failure = database.guard.failure
        cause = getattr(error, "orig", None) or error  # SQLAlchemy's message adds the parameters, such as the output
        if isinstance(failure, SerializationError) and database.guard.isolation_level in SNAPSHOT_LEVELS:
            # Conflicts are routine at these levels, so the connection stays open. The first transaction of a new
            # session is slow, which would give other writers the time to cause the next conflict.
            database.guard.reset()
        else:
            database.close()  # a handler may have left it in any state
        if failure is not None and failure is not error and isinstance(error, Exception):
            raise failure from error
        if is_busy(error) and database.guard.lock_wait_ms_max is not None:
            raise LockTimeoutError(database.label, cause) from error
        if database.sqlstate(error) in {*CONFLICTS, LOCK_NOT_AVAILABLE}:
            raise ContentionError(f"{database.label}: {cause}", hint="check what locks the handler's tables") from error
        if is_temporary:
            raise Retriable(f"{database.label}: {cause}", hint="check that the database is available") from error
        if isinstance(error, database.error):
            raise (StoreAccessError if database.is_denied(error) else StoreRejectedError)(
                f"{owner} cannot use {database.label}: {cause}",
                hint=f"check the URL, and the right to create, read and write the handler's tables and {table}",
            ) from error
        raise


@contextmanager
def blaming_handler(database: Database) -> Iterator[None]:
    """Raise `RejectedError` for an error of user code, unless an outage or a missing right has caused it."""
    try:
        yield
    except SharedCommitError:
        raise
    except Exception as error:
        check_not_interrupted(database, error)
        if exceeded_limit(database, error):
            raise RejectedError(error, is_limit=True) from error
        if interrupts_projection(error) or database.is_outage(error) or database.is_denied(error):
            raise
        if database.dialect == "postgresql" and not database.is_in_statement():
            # The server may have closed the connection of a slow handler. A statement lets the guard see why. Otherwise
            # the rollback would be the first to fail, and its error would pass for an outage.
            with suppress(Exception):
                database.execute("SELECT 1")
        raise RejectedError(error) from error


def exceeded_limit(database: Database, error: BaseException) -> str:
    """Return the SQLSTATE of the limit of time or size that has caused a handler's error, or an empty text."""
    sqlstate = database.guard.fatal_limit or database.sqlstate(error)
    return sqlstate if sqlstate in LIMITS else ""


def check_not_interrupted(database: Database, error: BaseException) -> None:
    """Raise `Retriable` if a lock or a conflict has caused a handler's error."""
    if is_busy(error) and database.dialect == "sqlite":  # the batch's own connection has the lock and never waits
        raise Retriable(
            f"{database.label}: {error}", hint="a handler must write through the connection that it is passed"
        ) from error
    # An engine's hooks miss a statement on the driver's own cursor, such as COPY.
    for cause in (error, error.__context__):
        if cause is not None and database.sqlstate(cause) in {*CONFLICTS, LOCK_NOT_AVAILABLE}:
            database.guard.note_error(cause, database.sqlstate(cause))
    if database.guard.failure is not None:
        raise database.guard.failure


def check_in_transaction(database: Database) -> None:
    """Raise an error if a handler has ended the transaction, still occupies its connection, or has lost a write."""
    database.guard.check()
    if database.is_in_statement():
        raise RuntimeError(UNFINISHED)
    if not database.is_in_transaction():
        database.execute("SELECT 1")  # raises the driver's error if the connection was lost
        raise RuntimeError(ENDED)
    if lost := database.take_lost_write(has_failed=False):
        raise RuntimeError(lost)
