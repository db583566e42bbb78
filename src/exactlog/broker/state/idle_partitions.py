"""Tracks the partitions of a fetch session that have nothing new, so that a fetch reads only the changed ones.

A partition is *idle* if its consumer has all of its records and knows its offsets. Reading it again would add nothing
to a response. It becomes *active* when its log changes or a request names it, and stays so until a read finds it idle.
"""

from collections.abc import Callable, Hashable, Iterable
from functools import partial

from msgspec import Struct

from exactlog.core.log.fetch_session import PartitionKey
from exactlog.storage.partition.partition_log import PartitionLog


class Watched(Struct, frozen=True, eq=False):
    """A partition that a fetch waits on, and the state from which its data counts as new.

    Attributes:
        end_offset: stable data is new from this offset on.
        size_bytes: `CommittedLog.size_bytes` when the partition was read.
    """

    partition: PartitionLog
    end_offset: int
    size_bytes: int


class IdlePartitions:
    """The idle and active partitions of one session.

    Attributes:
        active: the partitions that the next fetch must read.
        on_changed: set by a waiting fetch. It is called when an idle partition becomes active.
    """

    def __init__(self, keys: Iterable[PartitionKey]) -> None:
        self.active = set(keys)
        self.on_changed: Callable[[Watched], None] | None = None
        self._idle: dict[PartitionKey, tuple[Watched, Callable[[], None]]] = {}
        self._conditions: Hashable = None
        self._is_closed = False

    def __bool__(self) -> bool:
        return bool(self._idle)

    def assume(self, conditions: Hashable) -> None:
        """Activate all partitions if anything has changed that the result of every read depends on."""
        if conditions != self._conditions:
            self._conditions = conditions
            self.activate(list(self._idle))

    def rest(self, key: PartitionKey, watched: Watched) -> None:
        """Leave a partition out of later fetches, until it changes."""
        if key in self.active and not self._is_closed:
            self.active.remove(key)
            callback = partial(self._wake, key)
            self._idle[key] = watched, callback
            watched.partition.committed.watch(callback)

    def activate(self, keys: Iterable[PartitionKey]) -> None:
        """Make the next fetch read these partitions."""
        for key in keys:
            self._unwatch(key)
            self.active.add(key)

    def forget(self, keys: Iterable[PartitionKey]) -> None:
        """Remove partitions that have left the session."""
        for key in keys:
            self._unwatch(key)
            self.active.discard(key)

    def close(self) -> None:
        """Stop watching because the session has ended. A waiting fetch takes the partitions over."""
        self._is_closed = True
        for key in list(self._idle):
            self._wake(key)

    def _wake(self, key: PartitionKey) -> None:
        watched = self._unwatch(key)
        if watched is not None:
            self.active.add(key)
            if self.on_changed is not None:
                self.on_changed(watched)

    def _unwatch(self, key: PartitionKey) -> Watched | None:
        if key not in self._idle:
            return None
        watched, callback = self._idle.pop(key)
        watched.partition.committed.unwatch(callback)
        return watched
