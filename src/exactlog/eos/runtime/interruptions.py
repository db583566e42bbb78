"""The exceptions that interrupt a processor's work. The processor handles them, so `run` does not raise them."""

from collections.abc import Iterator
from contextlib import contextmanager


class AbortedError(Exception):
    """The transaction is certainly not committed, so the same output may be sent again."""


class OutputRejectedError(AbortedError):
    """The client or the broker rejected a record of the output."""


class LookupInterruptedError(Exception):
    """The check of an output was interrupted by its cause, such as a signal or an outage, so no record is at fault."""


class DatabaseOutageError(Exception):
    """The processor's database is unavailable. The last transaction there may or may not be committed."""


class RestartNeededError(Exception):
    """The run must replace its clients, and continue from the stored positions. The message gives the reason."""


class PositionsChangedError(RestartNeededError):
    """The database has other positions than this worker last saw, so it has called no handler."""


@contextmanager
def raising_interruptions() -> Iterator[None]:
    """Raise an interruption's own exception in place of the errors that wrap it.

    confluent-kafka's admin client runs signal handlers, but does not check whether they have raised. Python then
    raises a `SystemError` with that exception as its cause, from the same call or a later one.
    """
    try:
        yield
    except (LookupInterruptedError, SystemError) as wrapper:
        error: BaseException = wrapper
        while isinstance(error, LookupInterruptedError | SystemError) and error.__cause__ is not None:
            error = error.__cause__
        raise error from error.__cause__
