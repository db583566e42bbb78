"""Decides which partitions get a delta version next, within a budget for the whole broker.

A version costs a file, and later a share of a checkpoint and of a pack. Without a budget, that cost would grow with the
number of active partitions. With it, more partitions wait longer, and each version covers more group commits.

A saturated broker uses only a part of its budget. That never delays a partition that is overdue or hurried, so the
bounds on a version's wait and on the commit journal's size do not depend on it.
"""

import math
from collections import OrderedDict
from collections.abc import Hashable
from typing import Final

VERSIONS_PER_SECOND: Final = 100
"""The default of `delta.versions.per.second`."""
WAIT_S_MAX: Final = 10.0
"""A partition that has waited this long is published even if that exceeds the budget."""
_SATURATED_PART: Final = 0.1
"""The part of the budget that a saturated broker uses, unless a turn would then exceed `_SATURATED_TURN_S`."""
_SATURATED_TURN_S: Final = WAIT_S_MAX / 2
"""Partitions that became overdue together would be published in long steps, so each gets its turn well before that."""
_SATURATED_BUCKET_S: Final = 0.25
"""Rounds wait for a publication, so a saturated broker saves no tokens for a long one."""


class PublicationQueue[T: Hashable]:
    """Partitions in the order in which they needed a version. The budget is a token bucket that holds one second."""

    def __init__(self, versions_per_second: int) -> None:
        self._rate = versions_per_second
        self._tokens = float(versions_per_second)
        self._refilled_s = -math.inf
        self._hurried_s = -math.inf
        self._queued_s: OrderedDict[T, float] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._queued_s)

    def __contains__(self, partition: T) -> bool:
        return partition in self._queued_s

    def add(self, partition: T, *, now_s: float) -> None:
        """Queue a partition, unless it is waiting already."""
        self._queued_s.setdefault(partition, now_s)

    def discard(self, partition: T) -> None:
        self._queued_s.pop(partition, None)

    def hurry(self, *, now_s: float) -> None:
        """Exempt the partitions that are waiting now from the budget."""
        self._hurried_s = now_s

    def take(self, *, now_s: float, is_saturated: bool = False) -> T | None:
        """Remove and return the oldest partition if it may be published now. Call `charge` if it is."""
        self._refill(now_s, is_saturated=is_saturated)
        for partition, queued_s in self._queued_s.items():
            if self._tokens >= 1 or queued_s <= max(self._hurried_s, now_s - WAIT_S_MAX):
                del self._queued_s[partition]
                return partition
            break
        return None

    def charge(self) -> None:
        """Account for one version."""
        self._tokens = max(0.0, self._tokens - 1)

    def _refill(self, now_s: float, *, is_saturated: bool) -> None:
        rate = tokens_max = float(self._rate)
        if is_saturated:
            needed_rate = len(self._queued_s) / _SATURATED_TURN_S
            rate = min(rate, max(rate * _SATURATED_PART, needed_rate))
            tokens_max = max(1.0, rate * _SATURATED_BUCKET_S)
        self._tokens = min(tokens_max, self._tokens + (now_s - self._refilled_s) * rate)
        self._refilled_s = now_s
