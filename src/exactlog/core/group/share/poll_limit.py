"""Limits the polls of a share group whose workers need longer for a poll than its lock lasts.

A client asks for 500 records by default, and one lock covers them all. With slow jobs it expires, so the jobs would be
delivered together and run again in each of their attempts. So an expired lock makes the group's polls smaller, and
quick polls make them larger again.

The limit belongs to the group, because the next attempt usually goes to another worker, and a client that was busy for
minutes opens a new session. It is not stored, and a group has none until a lock expires.
"""

from math import ceil
from typing import Final

_SHRINK_FACTOR: Final = 10
"""This takes 500 records down to one before the last of the default five attempts."""
_LOCK_FRACTION: Final = 3
"""A poll grows to a third of its lock, because jobs vary, and franz-go holds the next poll while it works on one."""


class PollLimit:
    """The most records that one fetch of a group may take."""

    def __init__(self) -> None:
        self._records_max: int | None = None

    def clip(self, count: int) -> int:
        return count if self._records_max is None else min(count, self._records_max)

    def on_expired(self, count: int) -> None:
        """Note that a lock of `count` records has expired. A smaller poll would not have helped a single record."""
        if count > 1:
            self._records_max = self.clip(ceil(count / _SHRINK_FACTOR))

    def on_finished(self, count: int, *, elapsed_ms: int, lock_ms: int) -> None:
        """Note that a member asks for more, some time after it got `count` records."""
        if self._records_max is not None:
            fitting = ceil(count * lock_ms / (_LOCK_FRACTION * max(elapsed_ms, 1)))
            self._records_max = max(self._records_max, min(2 * count, fitting))
