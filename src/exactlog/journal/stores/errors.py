"""The errors of event journal stores."""

from exactlog.core.journal.errors import JournalError


class StoreUrlError(JournalError):
    """A store URL is malformed or has an unknown scheme."""

    code = "store-url"


class StoreAccessError(JournalError):
    """The database server rejected the login, has no such database, or denied a privilege."""

    code = "store-access"


class StoreSchemaError(JournalError):
    """This version of exactlog cannot use or migrate the store's tables."""

    code = "store-schema"


class NewerSchemaError(StoreSchemaError):
    """A newer program version created the tables. They are left unchanged.

    Attributes:
        version: the store's schema version.
        known: the newest version that this code supports.
    """

    code = "store-schema-newer"

    def __init__(self, location: str, *, version: int, known: int) -> None:
        super().__init__(
            f"{location} has schema version {version}, but this version of exactlog supports only up to {known}",
            hint="use the version of exactlog that created the store, or a later one",
        )
        self.version = version
        self.known = known


class StoreRejectedError(JournalError):
    """The store rejected a statement or one of its values. Sending the same statement again fails again."""

    code = "store-rejected"


class DriverMissingError(JournalError):
    """The store's database driver is not installed."""

    code = "driver-missing"
