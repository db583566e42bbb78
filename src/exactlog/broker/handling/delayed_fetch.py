"""A fetch that waits until enough bytes are available or its timeout expires."""

from collections.abc import Callable, Iterable
from functools import partial

from exactlog.broker.request_context import RequestContext
from exactlog.broker.state.idle_partitions import IdlePartitions, Watched
from exactlog.core.model.errors import DamageError


class DelayedFetch:
    """Calls `then` once: when enough new bytes are available, a partition fails, or the timeout expires.

    It only counts bytes, and the callback reads the records. A read_uncommitted fetch counts the bytes committed since
    it started to wait. A read_committed fetch counts the bytes that the last stable offset has passed, so records in an
    open transaction wake it only when their marker is written. If the connection closes, the wait is cancelled.

    A change costs the same however many partitions the fetch has, because only the changed one is counted again.

    Args:
        watched: the partitions that the fetch has just read.
        idle: the other partitions of its session. Each is watched here from its first change on.
    """

    def __init__(
        self,
        watched: Iterable[Watched],
        *,
        idle: IdlePartitions | None = None,
        bytes_wanted: int,
        wait_ms: int,
        is_committed_only: bool,
        then: Callable[[], None],
        context: RequestContext,
    ) -> None:
        self._callbacks: dict[Watched, Callable[[], None]] = {}
        self._counted: dict[Watched, int] = {}
        self._bytes_counted = 0
        self._bytes_wanted = bytes_wanted
        self._is_committed_only = is_committed_only
        self._idle = idle
        self._then = then
        self._context = context
        self._is_waiting = True
        context.broker.timers.set(self, wait_ms, self._complete)
        for each in watched:
            self._watch(each)
        if idle is not None:
            idle.on_changed = self._add_changed
        context.when_abandoned(self._stop_waiting)

    def _watch(self, watched: Watched) -> None:
        callback = self._callbacks[watched] = partial(self._check, watched)
        watched.partition.committed.watch(callback)

    def _add_changed(self, watched: Watched) -> None:
        self._watch(watched)
        self._check(watched)

    def _check(self, watched: Watched) -> None:
        if not self._is_waiting:
            return
        size = self._count(watched)
        self._bytes_counted += size - self._counted.get(watched, 0)
        self._counted[watched] = size
        if self._bytes_counted >= self._bytes_wanted:
            self._complete()

    def _count(self, watched: Watched) -> int:
        """Count a partition's new bytes. After an error, end the wait so that the fetch reports the error."""
        committed = watched.partition.committed
        if watched.partition.failure:
            return self._bytes_wanted
        if not self._is_committed_only:
            return committed.size_bytes - watched.size_bytes
        if committed.last_stable_offset <= watched.end_offset:
            return 0
        if self._bytes_wanted <= 1:
            return 1
        try:
            return committed.bytes_between(watched.end_offset, committed.last_stable_offset)
        except DamageError, OSError:
            return self._bytes_wanted

    def _complete(self) -> None:
        self._stop_waiting()
        self._context.finish(self._then)

    def _stop_waiting(self) -> None:
        self._is_waiting = False
        self._context.broker.timers.cancel(self)
        for watched, callback in self._callbacks.items():
            watched.partition.committed.unwatch(callback)
        self._callbacks.clear()
        if self._idle is not None and self._idle.on_changed == self._add_changed:  # a newer request may have taken over
            self._idle.on_changed = None
        self._context.forget_abandoned(self._stop_waiting)
