"""The interface between a worker and the place where a projection's effects and positions commit together."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol, TypeAlias, TypeVar

from exactlog.client.ports import AuthenticationError
from exactlog.client.transactions import TransactionFailedError
from exactlog.core.journal.conflict import Conflict
from exactlog.core.journal.errors import JournalError, JournalInputError, Retriable
from exactlog.core.journal.projection_format import FailedEvent, Header, Progress, decode_header
from exactlog.core.model.errors import ExactlogError, OutcomeUnknownError
from exactlog.journal.scans.event_feed import SubscribedEvent

Result = TypeVar("Result")

Handler: TypeAlias = Callable[[SubscribedEvent, Any], object]
"""Applies an event. Its second argument is a database connection or a `ProjectionTransaction`."""

Reset: TypeAlias = Callable[[Any], object]
"""Creates an empty view. Its argument is a database connection."""

Call: TypeAlias = Callable[[Handler, SubscribedEvent], None]
"""Calls a handler inside the target's open transaction."""


class RejectedError(Exception):
    """A handler failed, or the target rejected what it wrote. Nothing was committed.

    Attributes:
        is_limit: whether the transaction exceeded a limit of time or size, which a smaller batch may meet.
    """

    def __init__(self, cause: Exception, *, is_limit: bool = False) -> None:
        super().__init__(cause)
        self.cause = cause
        self.is_limit = is_limit


class ContentionError(Retriable):
    """A batch ran into another transaction's locks. Nothing was committed, and the claim may be used again."""


class Conflicts:
    """Distinguishes a handler that has lost a race from one whose expectation is wrong.

    After a lost race the handler loads the entity again, and so expects something else. A wrong expectation recurs.
    """

    def __init__(self) -> None:
        self._last: object = None

    def is_contention(self, error: Exception) -> bool:
        """Note why an attempt failed, and return whether another attempt can succeed without counting as a failure."""
        if not isinstance(error, Conflict):
            return False
        if error.actual is None and error.expected.record_id is None:  # a loaded entity would name its incarnation
            return False
        previous = self._last
        self._last = (error.key, error.expected)
        return self._last != previous


class Claim(Protocol):
    """The right to advance one partition from its stored progress. It ends when another worker advances it.

    Attributes:
        progress: the stored progress, or None if the partition has none.
    """

    progress: Progress | None

    async def is_current(self) -> bool:
        """Return whether the claim still holds."""

    async def commit(self, apply: Callable[[Call], Progress], set_aside: FailedEvent | None = None) -> None:
        """Call `apply` in the handler thread, and commit its effects together with the progress that it returns.

        `apply` may be called again after a rollback.

        Raises:
            RejectedError: nothing was committed. The claim may be used again.
            FencedError: the claim has ended.
            ExactlogError: the outcome is unknown, and a new claim reveals it.
        """

    async def release(self) -> None:
        """Free the claim's resources."""


class Target(Protocol):
    """The stored state of one projection."""

    async def open(self, new: Header, update: Callable[[Header], Header]) -> None:
        """Create the state with a new header, or update the stored one."""

    async def group(self) -> str | None:
        """Return the consumer group of the workers that share the state, or None if there is no state."""

    async def delete(self, topic: str) -> None:
        """Delete the state, and end all claims."""

    async def claim(self, partition: int) -> Claim:
        """Load a partition's progress in order to advance it."""

    async def resolve(self, failed: FailedEvent, apply: Callable[[Call], None]) -> None:
        """Commit the effects of `apply` and delete a set-aside entry, unless it is already deleted.

        Running workers keep their claims. It raises the errors of `Claim.commit`.
        """

    async def rebuild(self, new: Header) -> None:
        """Delete the positions and the set-aside events, and end all claims."""

    async def entries(self) -> dict[str, str]:
        """Return the stored entries by key, without creating anything."""

    async def names(self) -> list[str]:
        """Return the names of all projections that are stored in the same place."""

    async def aclose(self) -> None:
        """Wait for a running handler, and close the connections."""


class HandlerRunner(Protocol):
    """Runs blocking code, one function at a time. `HandlerThread` describes the methods."""

    async def run(self, work: Callable[[], Result]) -> Result: ...
    def finish(self, result: object) -> None: ...
    async def close(self, last: Callable[[], object]) -> None: ...


class HandlerThread:
    """The thread in which handlers and database calls run, so that they do not delay the group's heartbeats."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._executor = ThreadPoolExecutor(1, thread_name_prefix=f"exactlog-projection-{name}")

    async def run(self, work: Callable[[], Result]) -> Result:
        """Return the result of a function that runs in the thread."""
        return await self._loop.run_in_executor(self._executor, contained, work)

    def finish(self, result: object) -> None:
        """From the thread, complete a handler's call: run the result of an async handler on the event loop."""
        if result is not None and inspect.isawaitable(result):
            asyncio.run_coroutine_threadsafe(_awaited(result), self._loop).result()

    async def close(self, last: Callable[[], object] = lambda: None) -> None:
        """Run a last function after the pending ones, and end the thread."""
        try:
            await asyncio.shield(self.run(last))
        finally:
            self._executor.shutdown(wait=False)


def contained(work: Callable[[], Result]) -> Result:
    """Call a function that runs handlers. An exit would end the event loop, and its callers would hang."""
    try:
        return work()
    except (SystemExit, KeyboardInterrupt) as error:
        raise JournalError(
            f"a projection's handler raised {error!r}", hint="call the projection's stop() instead"
        ) from error


async def _awaited(result: Awaitable[object]) -> None:
    await result


def is_outage(error: BaseException) -> bool:
    """Return whether an error comes from the broker or the database being unavailable, and not from an event."""
    if isinstance(error, OutcomeUnknownError | TransactionFailedError | AuthenticationError):
        return True
    return isinstance(error, ExactlogError) and error.retryable


def checked_header(text: str, *, name: str, topic: str) -> Header:
    """Decode a stored header. Raise `JournalInputError` if its positions are those of another topic."""
    header = decode_header(text)
    if header.topic != topic:
        raise JournalInputError(
            f"projection {name} has read topic {header.topic}, so it cannot continue with topic {topic}",
            hint="give each projection its own name. On a copy of the topic, rebuild a SQL view, and run a saga or an "
            'outbox under a new name with start="latest", or it writes everything again',
        )
    return header
