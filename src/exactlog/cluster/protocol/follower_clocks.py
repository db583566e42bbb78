"""The system clocks of a leader's followers.

A deletion is replicated, so a leader whose clock is days ahead would delete every copy of records that are still due
to be kept. Each heartbeat therefore returns the follower's time, and the leader advances it by its own monotonic clock.
The last reading stays valid while the follower is down, because an outage must not make a wrong clock trusted again.
"""

from collections.abc import Collection, Iterable
from typing import Final

from exactlog.core.deltalog.wrong_times import CLOCK_TOLERANCE_MS

WAIT_S: Final = 30.0
"""A new leader waits at most this long for a follower's time, and expires nothing meanwhile."""


class FollowerClocks:
    """The readings of one epoch, by directory id. `now` and `began_at` are the leader's monotonic seconds."""

    def __init__(self, *, began_at: float) -> None:
        self._began_at = began_at
        self._origins_ms: dict[str, int | None] = {}
        """Each follower's time at monotonic time 0, or None if its release does not send a time."""

    def record(self, follower: str, time_ms: int | None, *, now: float) -> None:
        self._origins_ms[follower] = None if time_ms is None else time_ms - int(now * 1000)

    def latest_ms(self, followers: Collection[str], *, now: float) -> int | None:
        """Return the latest known time, or None if there is none. While the leader waits, 0 lets nothing expire."""
        is_waiting = now - self._began_at < WAIT_S and any(each not in self._origins_ms for each in followers)
        return max(self._times_ms(followers, now).values(), default=0 if is_waiting else None)

    def differences_s(self, followers: Iterable[str], *, own_ms: int, now: float) -> dict[str, int]:
        """Return how far each clock is ahead of the leader's, if they differ by more than the tolerance."""
        return {
            follower: round((time_ms - own_ms) / 1000)
            for follower, time_ms in self._times_ms(followers, now).items()
            if abs(time_ms - own_ms) > CLOCK_TOLERANCE_MS
        }

    def _times_ms(self, followers: Iterable[str], now: float) -> dict[str, int]:
        origins_ms = {each: self._origins_ms.get(each) for each in followers}
        return {each: origin_ms + int(now * 1000) for each, origin_ms in origins_ms.items() if origin_ms is not None}


def describe_difference(node_id: int, ahead_s: int) -> str:
    """Return the warning about a follower's clock."""
    direction = "ahead of" if ahead_s > 0 else "behind"
    return f"the clock of node {node_id} is {abs(ahead_s)} s {direction} the leader's; correct the one that is wrong"
