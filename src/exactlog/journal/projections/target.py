"""The interface between a worker and the place where a projection's effects and positions commit together."""

from collections.abc import Callable
from typing import Any, Protocol, TypeAlias

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.projection_format import FailedEvent, Header, Progress, decode_header
from exactlog.journal.scans.event_feed import SubscribedEvent

Handler: TypeAlias = Callable[[SubscribedEvent, Any], object]
"""Applies an event. Its second argument is a database connection or a `ProjectionTransaction`."""

Reset: TypeAlias = Callable[[Any], object]
"""Creates an empty view. Its argument is a database connection."""

type Call = Callable[[Handler, SubscribedEvent], bool]
"""Calls a handler inside the target's open transaction, and returns whether that must commit before the next call.

It raises `StaleReadError` if it has undone the call, because the earlier ones must commit first.
"""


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

    async def wait_for_commits(self) -> None:
        """Wait briefly until `entries` includes the commits that have been acknowledged."""

    async def entries(self) -> dict[str, str]:
        """Return the stored entries by key, without creating anything."""

    async def names(self) -> list[str]:
        """Return the names of all projections that are stored in the same place."""

    async def aclose(self) -> None:
        """Wait for a running handler, and close the connections."""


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
