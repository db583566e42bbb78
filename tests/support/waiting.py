"""Waits for a condition with a deadline. Tests use these functions instead of sleeping or writing a polling loop."""

import asyncio
import inspect
import time
from collections.abc import Awaitable, Callable, Iterator

TIMEOUT_S = 60  # long enough for a busy machine, and shorter than a test's own timeout
_FIRST_PAUSE_S, _PAUSE_S_MAX = 0.0005, 0.05


class WaitTimeoutError(AssertionError):
    """A condition stayed false. It is not a `TimeoutError`, so a test that expects one cannot pass because of it."""


def wait_until[T](
    condition: Callable[[], T],
    *,
    accept: Callable[[T], object] = bool,
    timeout_s: float = TIMEOUT_S,
    describe: Callable[[], object] | None = None,
) -> T:
    """Call `condition` until its result is true, and return that result. Its exceptions end the wait.

    Args:
        condition: a function without arguments.
        accept: decides whether a result ends the wait, for a caller that needs a result such as an error code.
        timeout_s: the time after which the wait fails.
        describe: returns details for the failure message, such as the end of a log.

    Raises:
        WaitTimeoutError: the condition was still false at the deadline.
    """
    pauses = _pauses(time.monotonic() + timeout_s, timeout_s, describe)
    while not accept(result := condition()):
        time.sleep(next(pauses))
    if inspect.iscoroutine(result):
        result.close()
        raise TypeError("the condition is asynchronous; use async_wait_until")
    return result


async def async_wait_until[T](
    condition: Callable[[], T | Awaitable[T]],
    *,
    accept: Callable[[T], object] = bool,
    timeout_s: float = TIMEOUT_S,
    describe: Callable[[], object] | None = None,
) -> T:
    """Wait like `wait_until` without blocking the event loop. The condition may be asynchronous."""
    pauses = _pauses(time.monotonic() + timeout_s, timeout_s, describe)
    while True:
        returned = condition()
        if accept(result := await returned if inspect.isawaitable(returned) else returned):
            return result
        await asyncio.sleep(next(pauses))


def _pauses(deadline: float, timeout_s: float, describe: Callable[[], object] | None) -> Iterator[float]:
    """Yield growing pauses, so that a short wait ends promptly and a long one leaves the processor to others."""
    pause_s = _FIRST_PAUSE_S
    while time.monotonic() < deadline:
        yield pause_s
        pause_s = min(pause_s * 1.5, _PAUSE_S_MAX)
    raise WaitTimeoutError(
        f"the condition is still false after {timeout_s:g} s" + (f": {describe()}" if describe else "")
    )
