"""A lock around requests, whose waiters fail together in an outage.

A request to an unreachable server fails after a deadline, by default 30 s. Behind a plain lock, the next waiter then
starts its own 30 s, so the hundredth gets its error after 50 minutes.

Here, a failed request also fails every waiter that has already waited for a deadline. A later arrival keeps its place,
because the server may return in time for it. So no call gives up before one deadline, and the request that is running
at that moment fails within a second one.

A call often holds one lock while it waits for another, such as an entity's and then a partition's. Two rules keep those
waits from adding up. A call's wait counts from its arrival at the outermost lock. And a waiter that keeps its place
passes the failure on to the locks that it holds, because their waiters are stuck behind the same request.
"""

import asyncio
import math
import time
from collections import deque
from contextvars import ContextVar
from types import TracebackType
from typing import Final

from exactlog.core.journal.errors import JournalBusyError, Retriable
from exactlog.core.model.errors import OutcomeUnknownError, UnavailableError

_GAVE_UP: Final = "gave up waiting, because an earlier request failed: "
_CHECKS_PER_DEADLINE: Final = 100
"""A store can fail thousands of requests in a second, and checking all waiters after each would take quadratic time."""

_innermost: Final[ContextVar[Turn | None]] = ContextVar("exactlog_innermost_turn", default=None)


def failed_request(error: BaseException | None) -> UnavailableError | Retriable | None:
    """Return the failed request to a broker or a store behind an error, or None if it concerns only its own caller."""
    while isinstance(error, OutcomeUnknownError):
        error = error.__cause__
    if isinstance(error, UnavailableError | Retriable) and not isinstance(error, JournalBusyError):
        return error
    return None


def gave_up_after(failure: UnavailableError | Retriable) -> UnavailableError | Retriable:
    """Build a waiter's error. If the waiter has already written something, it must report an unknown outcome."""
    kind = Retriable if isinstance(failure, Retriable) else UnavailableError
    error = kind(_GAVE_UP + str(failure).removeprefix(_GAVE_UP), hint=failure.hint)
    error.kafka_error = failure.kafka_error
    error.__cause__ = failure
    return error


class Waiter:
    """The current call, from its arrival at a lock or at another queue for requests."""

    def __init__(self) -> None:
        outer = _innermost.get()
        # A background task inherits the turn during which it was created, and outlives it.
        self._outer: Turn | None = outer if outer is not None and outer.is_held else None
        self._since: float = time.monotonic() if self._outer is None else self._outer._since  # noqa: SLF001

    def gives_up(self, failure: UnavailableError | Retriable, deadline_s: float) -> bool:
        """Return whether the call has waited for a deadline. If not, report the failure to the locks that it holds."""
        if time.monotonic() - self._since >= deadline_s:
            return True
        turn = self._outer
        while turn is not None and turn.is_held:
            turn.lock.report(failure)
            turn = turn._outer  # noqa: SLF001
        return False


class OutageLock:
    """A fair lock for up to `holders_max` holders. Use it as `async with lock.turn()`."""

    def __init__(self, deadline_s: float, *, holders_max: int = 1) -> None:
        self._deadline_s = deadline_s
        self._free = holders_max  # it is 0 while any call waits
        self._queue: deque[tuple[Waiter, asyncio.Future[None]]] = deque()
        self._checked_at = -math.inf

    def turn(self) -> Turn:
        """Return a new turn, which does not hold the lock yet."""
        return Turn(self)

    def turn_to_close(self) -> Turn:
        """Return a turn that waits through an outage, for a call that must release resources in any case."""
        return _ClosingTurn(self)

    async def acquire(self, waiter: Waiter) -> None:
        """Wait for the lock. Raises `UnavailableError` or `Retriable` in an outage."""
        if self._free:
            self._free -= 1
            return
        granted = asyncio.get_running_loop().create_future()
        self._queue.append((waiter, granted))
        try:
            await granted
        except asyncio.CancelledError:
            if not granted.cancelled() and granted.exception() is None:  # it got the lock just before
                self.release()
            raise

    def release(self) -> None:
        """Hand the lock to the first waiter that has neither failed nor been cancelled."""
        while self._queue:
            _, granted = self._queue.popleft()
            if not granted.done():
                granted.set_result(None)
                return
        self._free += 1

    def report(self, failure: UnavailableError | Retriable) -> None:
        """Fail the waiters that have waited for a deadline."""
        now = time.monotonic()
        if now - self._checked_at < self._deadline_s / _CHECKS_PER_DEADLINE:
            return
        self._checked_at = now
        for waiter, granted in self._queue:
            if not granted.done() and waiter.gives_up(failure, self._deadline_s):
                granted.set_exception(gave_up_after(failure))


class Turn(Waiter):
    """One call's wait for a lock, and then its hold on it.

    `async with turn` holds the lock around a block of requests. A holder that also runs the application's code calls
    `acquire` and `release` instead, and puts only its requests in `with turn`. The application's errors then fail no
    waiter, whatever their class.
    """

    def __init__(self, lock: OutageLock) -> None:
        super().__init__()
        self.lock = lock
        self.is_held = False

    async def acquire(self) -> None:
        """See `OutageLock.acquire`."""
        await self.lock.acquire(self)
        self.is_held = True

    def release(self) -> None:
        """See `OutageLock.release`."""
        self.is_held = False
        self.lock.release()

    def __enter__(self) -> None:
        _innermost.set(self)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        _innermost.set(self._outer)
        if error is not None and (failure := failed_request(error)) is not None:
            self.lock.report(failure)

    async def __aenter__(self) -> None:
        await self.acquire()
        self.__enter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.__exit__(kind, error, traceback)
        self.release()


class _ClosingTurn(Turn):
    def gives_up(self, failure: UnavailableError | Retriable, deadline_s: float) -> bool:  # noqa: ARG002
        return super().gives_up(failure, math.inf)
