"""Checks the arguments of `Processor`. Each function raises `ConfigError`."""

import inspect
from collections.abc import Callable, Iterable
from contextlib import suppress

from exactlog.core.model.errors import ConfigError, ExactlogError


def check_handler(handle: Callable[..., object]) -> None:
    """Reject a handler that would skip every record, or turn each into a dead letter."""
    hint = "Pass a function of a record and a transaction, which calls transaction.send()."
    if inspect.isgeneratorfunction(handle) or inspect.isasyncgenfunction(handle):
        raise ConfigError("the handler is a generator, so its body would never run", hint=hint)
    try:
        with suppress(ValueError):  # a compiled function may have no signature
            inspect.signature(handle, follow_wrapped=False).bind("record", "transaction")
    except TypeError as error:
        raise ConfigError(f"the handler cannot be called with two arguments: {error}", hint=hint) from None


def exception_types(wait_on: object) -> tuple[type[BaseException], ...]:
    types = tuple(wait_on) if isinstance(wait_on, Iterable) else (wait_on,)
    if not all(isinstance(each, type) and issubclass(each, BaseException) for each in types):
        raise ConfigError(
            f"wait_on must hold exception types, not {wait_on!r:.80}",
            hint="For example, pass wait_on=(ConnectionError, TimeoutError).",
        )
    return types


def check_database(database: object, handle: Callable[..., object]) -> None:
    from exactlog.sql import locations  # noqa: PLC0415  imports the database drivers

    try:
        locations.database_at(database)
        if locations.is_async_engine(database):
            locations.check_are_async(handle=handle)
    except ExactlogError as error:
        raise ConfigError(str(error), hint=error.hint) from error


def check_concurrency(concurrency: object, *, has_database: bool) -> None:
    if not isinstance(concurrency, int) or isinstance(concurrency, bool) or concurrency < 1:
        raise ConfigError(f"concurrency must be a whole number of at least 1, not {concurrency!r:.80}")
    if concurrency > 1 and has_database:
        raise ConfigError(
            f"a processor with a database cannot have concurrency={concurrency}, because its calls share one "
            "SQL transaction",
            hint="Make the slow calls in an earlier processor without a database. Let it send the results to a topic, "
            "and write the rows from that topic.",
        )


def check_connect_timeout(seconds: object) -> None:
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool) and seconds > 0
    if seconds is not None and not is_number:
        raise ConfigError(
            f"connect_timeout_s must be a positive number or None, not {seconds!r:.80}",
            hint="Pass None to wait for the broker without a limit.",
        )
