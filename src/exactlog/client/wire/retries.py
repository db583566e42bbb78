"""Retries transient failures until a deadline."""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from typing import Final

from exactlog.client.ports import ClientSettings, NoBrokerError
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.errors import ExactlogError, UnavailableError

_REASONS_MAX: Final = 4


class Progress:
    """Restarts the deadline of an operation that takes many round trips, for as long as it advances."""

    def __init__(self) -> None:
        self.on_advance: Callable[[], None] = lambda: None
        self._steps_max = 0

    def note(self, steps: int) -> None:
        """Record an attempt's steps so far. Repeated ones do not count, or a lasting failure would never end."""
        if steps > self._steps_max:
            self._steps_max = steps
            self.on_advance()


async def retry[Result](
    what: str, attempt: Callable[[], Awaitable[Result]], settings: ClientSettings, progress: Progress | None = None
) -> Result:
    """Return the result of the first successful attempt.

    Args:
        what: the operation, such as "create topic orders".
        attempt: runs one attempt. It is repeated after a retryable `ExactlogError`, so it must invalidate stale cache
            entries before it raises one.
        settings: the deadline and backoff.
        progress: where the attempts record their steps.

    Raises:
        UnavailableError: the deadline has passed. The message lists the distinct errors, and `kafka_error` is the last
            code.
        ExactlogError: an attempt raised an error that is not retryable.
    """
    errors = _Errors()
    pauses_s = _pauses_s(settings)
    try:
        async with asyncio.timeout(settings.deadline_ms / 1000) as deadline:
            if progress is not None:
                progress.on_advance = partial(_restart, deadline, settings)
            while True:
                try:
                    return await attempt()
                except ExactlogError as error:
                    if not error.retryable or isinstance(error, NoBrokerError):
                        raise
                    errors.add(error)
                await sleep(next(pauses_s))
    except TimeoutError as timeout:
        raise errors.gave_up(what, settings) from (errors.last or timeout)


async def retry_from_first_failure[Result](
    what: str, attempt: Callable[[], Awaitable[Result]], settings: ClientSettings
) -> Result:
    """Retry as `retry` does, but never cancel an attempt, and start the deadline at the first failure."""
    now = asyncio.get_running_loop().time
    failing_since: float | None = None
    errors = _Errors()
    pauses_s = _pauses_s(settings)
    while True:
        try:
            return await attempt()
        except ExactlogError as error:
            if not error.retryable or isinstance(error, NoBrokerError):
                raise
            errors.add(error)
            failing_since = now() if failing_since is None else failing_since
            if now() - failing_since >= settings.deadline_ms / 1000:
                raise errors.gave_up(what, settings) from error
        await sleep(next(pauses_s))


def _restart(deadline: asyncio.Timeout, settings: ClientSettings) -> None:
    if not deadline.expired():
        deadline.reschedule(asyncio.get_running_loop().time() + settings.deadline_ms / 1000)


def _pauses_s(settings: ClientSettings) -> Iterator[float]:
    return Backoff(first=settings.backoff_ms / 1000, longest=settings.backoff_ms_max / 1000).pauses()


class _Errors:
    """The distinct errors of one operation. The first is usually the cause, and later ones are its consequences."""

    def __init__(self) -> None:
        self.last: ExactlogError | None = None
        self._distinct: list[ExactlogError] = []

    def add(self, error: ExactlogError) -> None:
        self.last = error
        if all(str(error) != str(seen) for seen in self._distinct):
            self._distinct[_REASONS_MAX - 1 :] = [error]  # keeps the earliest ones and the latest

    def gave_up(self, what: str, settings: ClientSettings) -> UnavailableError:
        reasons = "; then ".join(str(error).removeprefix(f"{what}: ") for error in self._distinct)
        error = UnavailableError(
            f"{what}: gave up after {settings.deadline_ms} ms: {reasons or 'no response'}",
            hint=next((seen.hint for seen in self._distinct if seen.hint), ""),
        )
        error.kafka_error = None if self.last is None else self.last.kafka_error
        return error
