"""Decides whether an error is due to an outage, another worker, the configuration or a handler."""

from collections.abc import Iterator
from contextlib import contextmanager

from exactlog.client.ports import AuthenticationError
from exactlog.client.transactions import TransactionFailedError
from exactlog.core.journal.errors import Retriable
from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError
from exactlog.sql.database import Database
from exactlog.sql.errors import ContentionError, RejectedError, StoreAccessError, StoreRejectedError
from exactlog.sql.postgres_rules import CONTENTION, LIMITS


def is_outage(error: BaseException) -> bool:
    """Return whether an error comes from the broker or the database being unavailable, and not from the input."""
    if isinstance(error, OutcomeUnknownError | TransactionFailedError | AuthenticationError):
        return True
    return isinstance(error, ExactlogError) and error.retryable


@contextmanager
def translating_errors(database: Database, *, owner: str, table: str) -> Iterator[None]:
    """Close the connection after any error, and translate the driver's errors. `owner` and `table` are for messages."""
    try:
        yield
    except BaseException as error:
        is_temporary = isinstance(error, Exception) and database.is_outage(error)
        database.close()  # a handler may have left it in any state
        if database.sqlstate(error) in CONTENTION:
            raise ContentionError(f"{database.label}: {error}", hint="check what locks the handler's tables") from error
        if is_temporary:
            raise Retriable(f"{database.label}: {error}", hint="check that the database is available") from error
        if isinstance(error, database.error):
            raise (StoreAccessError if database.is_denied(error) else StoreRejectedError)(
                f"{owner} cannot use {database.label}: {error}",
                hint=f"check the URL, and the right to create, read and write the handler's tables and {table}",
            ) from error
        raise


@contextmanager
def blaming_handler(database: Database) -> Iterator[None]:
    """Raise `RejectedError` for an error of user code, unless an outage or a missing right has caused it."""
    try:
        yield
    except Exception as error:
        if database.sqlstate(error) in LIMITS:
            raise RejectedError(error, is_limit=True) from error
        if is_outage(error) or database.is_outage(error) or database.is_denied(error):
            raise
        raise RejectedError(error) from error


def check_in_transaction(database: Database) -> None:
    """Raise an error if a handler has ended the transaction."""
    if not database.is_in_transaction():
        database.execute("SELECT 1")  # raises the driver's error if the connection was lost
        raise RuntimeError("the handler has ended the batch's transaction; it must not commit or roll back")
