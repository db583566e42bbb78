"""Measures how long a member holds each poll, for `poll_limit`.

The time ends with the poll's last acknowledgement, as its locks do. The member's next fetch would be no measure: a
worker may rest before it, and franz-go sends it before it starts to work. After a renewal, the longest lock counts.
"""

from collections.abc import Collection, Iterable
from typing import Final

from msgspec import Struct

from exactlog.core.group.share.poll_limit import Poll, PollLimit
from exactlog.core.group.share.runs import RecordLock

_POLLS_MAX: Final = 8
"""A member that holds more has only its oldest polls timed."""


class _Held(Struct):
    poll: Poll
    limit: PollLimit
    acquired_ms: dict[RecordLock, int]
    lock_ms: int
    held_ms: int = 0
    released: int = 0


class HeldPolls:
    """The unfinished polls of one member, oldest first."""

    def __init__(self) -> None:
        self._polls: list[_Held] = []

    def __bool__(self) -> bool:
        return bool(self._polls)

    def add(self, poll: Poll, limit: PollLimit, locks: Iterable[RecordLock], *, lock_ms: int, now_ms: int) -> int:
        """Start to time a poll, and return how long its locks must last. It may wait for a trial's poll to finish."""
        self._drop_expired(now_ms)
        factor = max([poll.lock_factor, *(each.poll.lock_factor for each in self._polls)])
        held = _Held(poll, limit, dict.fromkeys(locks, now_ms), round(lock_ms * factor))
        if len(self._polls) < _POLLS_MAX:
            self._polls.append(held)
        return held.lock_ms

    def on_acknowledged(
        self, renewal: RecordLock, remaining: Collection[RecordLock], *, released: int, lock_ms: int, now_ms: int
    ) -> None:
        """Note acknowledgements in the partition of `renewal`, after which it has the `remaining` locks."""
        self._drop_expired(now_ms)
        partition = renewal.share_partition
        affected = [each for each in self._polls if any(lock.share_partition == partition for lock in each.acquired_ms)]
        if affected:  # a member works on its oldest poll
            affected[0].released += released
            if renewal in remaining:
                affected[0].acquired_ms[renewal] = now_ms
        for each in affected:
            for lock in [
                lock for lock in each.acquired_ms if lock.share_partition == partition and lock not in remaining
            ]:
                each.held_ms = max(each.held_ms, now_ms - each.acquired_ms.pop(lock))
            if not each.acquired_ms:
                each.limit.on_finished(
                    each.poll,
                    released=each.released,
                    held_ms=each.held_ms,
                    lock_ms=lock_ms,
                    is_usual=each.lock_ms == lock_ms,
                )
        self._polls = [each for each in self._polls if each.acquired_ms]

    def _drop_expired(self, now_ms: int) -> None:
        self._polls = [each for each in self._polls if now_ms - min(each.acquired_ms.values()) < each.lock_ms]
