"""Limits how far a backlog advances while one of its records waits for a retry.

A failed record holds its partition for 0.3 s by default. Live, the other topics advance by 0.3 s meanwhile. In a
backlog they could advance by days, and the usage behind one bad record would be billed at a later price.

So the other partitions stop a minute after the failed record. They get that minute because the record may need one of
theirs, such as an order from a fast clock. Live records never wait.

A partition may delay the others by ten seconds for each minute of its records, so they catch up even if all of its
records fail.
"""

from dataclasses import dataclass
from itertools import takewhile
from math import inf
from time import monotonic
from typing import Final

from exactlog.eos.processing.input.partition import PartitionState, PendingRecord

_MINUTE_MS: Final = 60_000
WAIT_S_MAX: Final = 10.0


@dataclass
class _Minute:
    """A partition's failures since the record at `start_ms`. The merge waits for the retry of `awaited`."""

    start_ms: int
    waited_s: float = 0.0
    awaited: PendingRecord | None = None


class RetryWaits:
    """The failures of one consumer's partitions that the merge waits for."""

    def __init__(self) -> None:
        self._minutes: dict[PartitionState, _Minute] = {}

    def forget(self) -> None:
        self._minutes.clear()

    def note_failure(self, pending: PendingRecord, seconds: float, *, may_wait: bool) -> None:
        """Decide whether to wait for a record's scheduled retry. Its failed call took `seconds`."""
        partition = pending.partition
        minute = self._minutes.get(partition)
        if minute is None or pending.time_ms >= minute.start_ms + _MINUTE_MS:
            minute = self._minutes[partition] = _Minute(pending.time_ms)
        if may_wait:
            minute.waited_s += seconds + partition.retries[pending].due - monotonic()
        minute.awaited = pending if may_wait and minute.waited_s <= WAIT_S_MAX else None

    def allowed(self, ready: list[PendingRecord], held: list[PartitionState], now_ms: int) -> list[PendingRecord]:
        """Return the first of the ready records, up to one that must wait for a retry in a held partition."""
        limit_ms = min(map(self._limit_ms, held), default=inf)
        if limit_ms >= (live_ms := now_ms - _MINUTE_MS):
            return ready
        return list(takewhile(lambda each: not limit_ms < each.time_ms < live_ms, ready))

    def _limit_ms(self, partition: PartitionState) -> float:
        minute = self._minutes.get(partition)
        awaited = None if minute is None else minute.awaited
        return awaited.time_ms + _MINUTE_MS if awaited is not None and awaited in partition.retries else inf
