"""The exceptions that interrupt a processor's work. The processor recovers from them, so `run` does not raise them."""


class AbortedError(Exception):
    """The transaction is certainly not committed, so the same output may be sent again."""


class OutputRejectedError(AbortedError):
    """The client or the broker rejected a record of the output."""


class DatabaseOutageError(Exception):
    """The processor's database is unavailable. The last transaction there may or may not be committed."""


class RestartNeededError(Exception):
    """The run must replace its clients, and continue from the stored positions. The message gives the reason."""


class PositionsChangedError(RestartNeededError):
    """The database has other positions than this worker last saw, so it has called no handler."""
