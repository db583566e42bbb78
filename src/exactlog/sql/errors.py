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


class SharedCommitError(Exception):
    """Calls that need their own commits have shared a transaction, so their batch is repeated. No input is at fault."""


class ContentionError(Retriable):
    """A batch conflicted with another transaction. Nothing was committed, and the batch may be repeated."""


class SerializationError(ContentionError):
    """PostgreSQL has aborted a transaction for a serialization failure or a deadlock. It may be repeated now."""

    def __init__(self, label: str, cause: BaseException) -> None:
        super().__init__(f"{label}: {cause}", hint="check which other transactions write the handler's rows")


class LockTimeoutError(ContentionError):
    """exactlog's own timeout has ended a wait for a lock. The caller reports that, and waits again.

    Attributes:
        is_for_turn: whether it was the lock by which workers take turns in PostgreSQL.
    """

    def __init__(self, label: str, cause: BaseException, *, is_for_turn: bool = False) -> None:
        self.is_for_turn = is_for_turn
        reason = str(cause).partition("\n")[0]  # the rest quotes the statement, which a health check must not show
        holder = "another worker" if is_for_turn else "another transaction"
        super().__init__(
            f"a lock in {label}, which {holder} holds: {reason}",
            hint="look for a slow handler, a migration, or a transaction that was left open",
        )
