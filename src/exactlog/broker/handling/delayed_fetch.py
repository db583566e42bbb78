"""A fetch that waits until enough bytes are available or its timeout expires."""

from collections.abc import Callable, Sequence

from msgspec import Struct

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.errors import DamageError
from exactlog.storage.partition.partition_log import PartitionLog


class Watched(Struct, frozen=True):
    """A partition that a fetch waits on, and the offset from which stable data counts as new."""

    partition: PartitionLog
    end_offset: int


class DelayedFetch:
    """Calls `then` once: when enough new bytes are available, a partition fails, or the timeout expires.

    It only counts bytes, and the callback reads the records. A read_uncommitted fetch counts the bytes committed since
    it started to wait. A read_committed fetch counts the bytes that the last stable offset has passed, so records in an
    open transaction wake it only when their marker is written. If the connection closes, the wait is cancelled.
    """

    def __init__(
        self,
        watched: Sequence[Watched],
        *,
        bytes_wanted: int,
        wait_ms: int,
        is_committed_only: bool,
        then: Callable[[], None],
        context: RequestContext,
    ) -> None:
        self._watched = watched
        self._bytes_wanted = bytes_wanted
        self._bytes_before = sum(each.partition.committed.size_bytes for each in watched)
        self._count = self._count_stable if is_committed_only else self._count_committed
        self._then = then
        self._context = context
        context.broker.timers.set(self, wait_ms, self._complete)
        for each in watched:
            each.partition.committed.watch(self._check)
        context.when_abandoned(self._stop_waiting)

    def _check(self) -> None:
        if any(each.partition.failure for each in self._watched) or self._count() >= self._bytes_wanted:
            self._complete()

    def _count_committed(self) -> int:
        return sum(each.partition.committed.size_bytes for each in self._watched) - self._bytes_before

    def _count_stable(self) -> int:
        """Count the newly stable bytes. After a read error, end the wait so that the fetch reports the error."""
        size = 0
        for partition, end_offset in ((each.partition, each.end_offset) for each in self._watched):
            stable_offset = partition.committed.last_stable_offset
            if stable_offset <= end_offset:
                continue
            if self._bytes_wanted <= 1:
                return 1
            try:
                size += partition.committed.bytes_between(end_offset, stable_offset)
            except (DamageError, OSError):
                return self._bytes_wanted
        return size

    def _complete(self) -> None:
        self._stop_waiting()
        self._context.finish(self._then)

    def _stop_waiting(self) -> None:
        self._context.broker.timers.cancel(self)
        for each in self._watched:
            each.partition.committed.unwatch(self._check)
        self._context.forget_abandoned(self._stop_waiting)
