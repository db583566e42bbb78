"""The errors of database connections, and of the handlers that use them."""

from exactlog.core.journal.errors import JournalError, Retriable


class StoreUrlError(JournalError):
    """A store URL is malformed or has an unknown scheme."""

    code = "store-url"


class StoreAccessError(JournalError):
    """The database server rejected the login, has no such database, or denied a privilege."""

    code = "store-access"


class StoreRejectedError(JournalError):
    """The store rejected a statement or one of its values. Sending the same statement again fails again."""

    code = "store-rejected"


class DriverMissingError(JournalError):
    """The store's database driver is not installed."""

    code = "driver-missing"


class RejectedError(Exception):
    """A handler failed, or its writes were rejected. Nothing was committed.

    Attributes:
        is_limit: whether the transaction exceeded a limit of time or size, which a smaller batch may meet.
    """

    def __init__(self, cause: Exception, *, is_limit: bool = False) -> None:
        super().__init__(cause)
        self.cause = cause
        self.is_limit = is_limit


class ContentionError(Retriable):
    """A batch conflicted with another transaction. Nothing was committed, and the batch may be repeated."""
