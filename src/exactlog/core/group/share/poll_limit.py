"""Limits the polls of a share group whose workers need longer for a poll than its lock lasts.

A client asks for 500 records by default, and one lock covers them all. With slow jobs it expires, so the jobs would be
delivered together and run again in each of their attempts. So an expired lock makes the group's polls smaller. They
grow again in two ways.

- A poll that was held for under a third of the lock shows that a larger one fits, even if its time is all in its jobs.
- A longer poll may have a fixed cost instead, such as one bulk request. Only a larger poll can show that, so the group
  gets a *trial*: its polls double while they take about as long as before. A poll above the limit gets a lock that is
  longer in proportion. If the jobs are slow after all, the trial therefore ends without running any of them again.

The limit belongs to the group, because the next attempt usually goes to another worker, and a client that was busy for
minutes opens a new session. It is not stored, and a group has none until a lock expires.
"""

from math import ceil
from typing import Final

from msgspec import Struct

_SHRINK_FACTOR: Final = 10
"""This takes 500 records down to one before the last of the default five attempts."""
_LOCK_FRACTION: Final = 3
"""A poll grows to a third of its lock, because jobs vary, and franz-go holds the next poll while it works on one."""
_PAUSE_POLLS_MAX: Final = 128


class TrialStep(Struct, frozen=True, eq=False):
    """The size that a trial offers now, and the poll that it started from.

    Attributes:
        is_first: one success can be luck, so it does not raise the limit yet.
    """

    records_max: int
    base_count: int
    base_ms: int
    is_first: bool

    def accepts(self, count: int, *, held_ms: int, lock_ms: int) -> bool:
        """Return whether a poll took at most half the extra time of slow jobs, and half of what the lock had left."""
        extra_ms = self.base_ms * min(count / self.base_count - 1, 1)
        return held_ms <= self.base_ms + min(extra_ms, lock_ms - self.base_ms) / 2


class Poll(Struct, frozen=True):
    """The records of one fetch.

    Attributes:
        is_full: whether it has as many as the client and the group allowed.
        step: the trial that let it exceed the limit, if any.
        lock_factor: by how much it exceeds the limit.
    """

    count: int
    is_full: bool
    step: TrialStep | None
    lock_factor: float


class PollLimit:
    """The most records that one fetch of a group may take."""

    def __init__(self) -> None:
        self._records_max: int | None = None
        self._step: TrialStep | None = None
        self._pause_polls = 1  # it doubles with each failed trial
        self._polls_until_trial = 0

    def clip(self, count: int) -> int:
        if self._records_max is None:
            return count
        return min(count, max(self._records_max, self._step.records_max if self._step else 0))

    def begin(self, count: int, *, is_full: bool) -> Poll | None:
        """Describe the records that a fetch has taken. Return None if the group has no limit, so that none is timed."""
        if self._records_max is None:
            return None
        lock_factor = max(count / self._records_max, 1)
        return Poll(count, is_full, self._step if lock_factor > 1 else None, lock_factor)

    def on_expired(self, count: int) -> None:
        """Note that a lock of `count` records has expired. A smaller poll would not have helped a single record."""
        if count > 1:
            self._step, self._pause_polls, self._polls_until_trial = None, 1, 0
            self._records_max = self.clip(ceil(count / _SHRINK_FACTOR))

    def on_finished(self, poll: Poll, *, released: int, held_ms: int, lock_ms: int, is_usual: bool) -> None:
        """Note that a member has acknowledged a poll.

        Args:
            released: the jobs that it has released. They may not have run.
            is_usual: False if the poll may have waited for a trial's poll, so that no trial can start from its time.
        """
        assert self._records_max is not None
        count, limit = poll.count - released, self._records_max
        fitting = count * lock_ms // (_LOCK_FRACTION * max(held_ms, 1))
        self._records_max = max(limit, min(2 * count, fitting))
        if 2 * released >= poll.count:
            return
        if self._step is not None and self._step.records_max <= limit:  # quick polls have overtaken the trial
            self._step = None
        if self._step is None:
            if is_usual and poll.count == limit and fitting < 2 * count:
                self._consider_trial(count, held_ms)
        elif poll.step is not None:
            if not poll.step.accepts(count, held_ms=held_ms, lock_ms=lock_ms):
                self._step, self._polls_until_trial = None, self._pause_polls
                self._pause_polls = min(2 * self._pause_polls, _PAUSE_POLLS_MAX)
            elif poll.step is self._step and poll.is_full:
                if not poll.step.is_first:
                    self._records_max, self._pause_polls = max(self._records_max, poll.count), 1
                self._step = TrialStep(2 * poll.count, poll.step.base_count, poll.step.base_ms, is_first=False)

    def _consider_trial(self, count: int, held_ms: int) -> None:
        if self._polls_until_trial:
            self._polls_until_trial -= 1
        else:
            self._step = TrialStep(2 * count, count, held_ms, is_first=True)
