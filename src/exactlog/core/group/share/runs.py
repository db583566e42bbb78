"""The unfinished records of a share window, as runs: adjacent offsets with the same state.

A busy queue has thousands of runs that wait for a retry, and changes only a few of them in each request. So the runs
are indexed by offset and by holder, and no change visits the others. Change a run only through `Runs`, which keeps
the indexes and `touched` right.
"""

from bisect import bisect_right
from collections.abc import Iterator
from operator import attrgetter
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.share.failures import FailureCause

_END: Final = attrgetter("end")


class SharePartition(NamedTuple):
    """One partition, as one group reads it."""

    group_id: str
    topic_id: UUID
    partition: int


class RecordLock(Struct, frozen=True, eq=False):
    """One acquisition or renewal of records. It is also the key of its timer."""

    share_partition: SharePartition
    member_id: str
    delivery_count_limit: int


class RetryDelay(Struct, frozen=True, eq=False):
    """One wait of some records for their next attempt. Like a lock, it is compared by identity."""


type Holder = RecordLock | RetryDelay | FailureCause | None
"""The reason why a run cannot be delivered now, or None if it is available."""


class Run(Struct):
    first: int
    end: int
    delivery_count: int = 0
    holder: Holder = None

    @property
    def stored_state(self) -> tuple[int, int]:
        """The number of attempts that have ended, and the cause of a failure or 0."""
        failure = self.holder if isinstance(self.holder, FailureCause) else 0
        return self.delivery_count - isinstance(self.holder, RecordLock), failure


class Runs:
    """Runs that do not overlap, in ascending order.

    Attributes:
        locks: the locks that hold records.
        in_flight: the number of offsets that are locked or wait for their dead letters.
        touched: the first offsets of the runs that were added, changed or removed since the caller cleared this.
    """

    def __init__(self) -> None:
        self.locks: set[RecordLock] = set()
        self.in_flight = 0
        self.touched: set[int] = set()
        self._ordered: list[Run] = []
        self._by_holder: dict[Holder, dict[int, Run]] = {}

    def __len__(self) -> int:
        return len(self._ordered)

    def __iter__(self) -> Iterator[Run]:
        return iter(self._ordered)

    def held_by(self, *holders: Holder) -> list[Run]:
        """Return the runs of some holders, in ascending order."""
        return sorted((run for holder in holders for run in self._by_holder.get(holder, {}).values()), key=_END)

    def first_available(self) -> int | None:
        return min(self._by_holder.get(None, ()), default=None)

    def starting_at(self, offset: int) -> Run | None:
        index = bisect_right(self._ordered, offset, key=_END)
        return next((run for run in self._ordered[index : index + 1] if run.first == offset), None)

    def append(self, run: Run) -> None:
        """Add a run after all others. It is merged into the last one if it continues that."""
        last = self._ordered[-1] if self._ordered else None
        if last and (last.end, last.delivery_count, last.holder) == (run.first, run.delivery_count, run.holder):
            self.remove(last)
            run.first = last.first
        self._ordered.append(run)
        self._index(run)

    def remove(self, run: Run) -> None:
        self._unindex(run)
        del self._ordered[bisect_right(self._ordered, run.first, key=_END)]

    def hold(self, run: Run, holder: Holder) -> None:
        """Pass a run to another holder."""
        self._unindex(run)
        run.holder = holder
        self._index(run)

    def isolate(self, first: int, end: int) -> list[Run]:
        """Split runs at both ends of a range, and return those inside it."""
        return self._ordered[self.split(first) : self.split(end)]

    def split(self, offset: int) -> int:
        """Ensure that no run crosses an offset, and return the number of runs below it."""
        index = bisect_right(self._ordered, offset, key=_END)
        if index == len(self._ordered) or self._ordered[index].first >= offset:
            return index
        run = self._ordered[index]
        rest = replace(run, first=offset)
        run.end = offset
        self._ordered.insert(index + 1, rest)
        self._by_holder[run.holder][offset] = rest
        self.touched.update((run.first, offset))
        return index + 1

    def _index(self, run: Run) -> None:
        self._by_holder.setdefault(run.holder, {})[run.first] = run
        self.touched.add(run.first)
        if isinstance(run.holder, RecordLock):
            self.locks.add(run.holder)
        self.in_flight += _count_in_flight(run)

    def _unindex(self, run: Run) -> None:
        held = self._by_holder[run.holder]
        del held[run.first]
        self.touched.add(run.first)
        if not held:
            del self._by_holder[run.holder]
            if isinstance(run.holder, RecordLock):
                self.locks.remove(run.holder)
        self.in_flight -= _count_in_flight(run)


def _count_in_flight(run: Run) -> int:
    return run.end - run.first if isinstance(run.holder, (RecordLock, FailureCause)) else 0
