"""The share sessions of a broker, and the fetches that wait in them. None of this is stored."""

import asyncio
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import partial
from uuid import UUID

from msgspec import Struct, field

from exactlog.broker.coordinator.share_failures import ShareFailures
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.group.share.effects import WindowChanged
from exactlog.core.group.share.held_polls import HeldPolls
from exactlog.core.model.decisions import Effect
from exactlog.core.model.metrics import Registry
from exactlog.storage.partition.committed_log import CommittedLog


class ShareSession(Struct, eq=False):
    """A member's sequence of fetches and acknowledgements.

    Attributes:
        unwatch: stops watching the connection that opened the session.
        epoch: the epoch of the next request.
        partitions: the topic ids and partition indexes. The one that was served longest ago is first.
        polls: the unacknowledged polls, while the group has a poll limit.
    """

    unwatch: Callable[[], None] | None
    epoch: int = 1
    partitions: dict[tuple[UUID, int], None] = {}
    polls: HeldPolls = field(default_factory=HeldPolls)

    def detach(self) -> None:
        """Call and drop `unwatch`, which would keep the session and its connection in a reference cycle."""
        unwatch, self.unwatch = self.unwatch, None
        if unwatch is not None:
            unwatch()


class ShareSessions:
    """The sessions by group and member, and a queue of waiting fetches for each share partition.

    A change wakes only the first fetch of a queue. If that one finds no records, the others would find none either. If
    it does, it leaves the queue and wakes the next.
    """

    def __init__(self, topics: TopicRegistry, metrics: Registry) -> None:
        self.by_member: dict[tuple[str, str], ShareSession] = {}
        self.delivered = metrics.counter("exactlog_share_deliveries_total", "Records delivered to share consumers.")
        self.redelivered = metrics.counter("exactlog_share_redeliveries_total", "Deliveries after a record's first.")
        self.failures = ShareFailures(topics, metrics)
        self._queues: dict[Hashable, dict[asyncio.Event, None]] = {}

    def count_partitions(self) -> int:
        """Count the partitions of all sessions."""
        return sum(len(session.partitions) for session in self.by_member.values())

    @contextmanager
    def queued(self, share_partition: Hashable, log: CommittedLog, event: asyncio.Event) -> Iterator[None]:
        """Set the event whenever the partition may have records for this fetch."""
        wake = partial(self._wake, share_partition)
        queue = self._queues.setdefault(share_partition, {})
        queue[event] = None
        log.watch(wake)
        try:
            yield
        finally:
            log.unwatch(wake)
            del queue[event]
            if not queue:
                del self._queues[share_partition]
            wake()

    def on_window_changed(self, effect: Effect) -> None:
        """Execute the only effect that the group coordinator decides."""
        assert isinstance(effect, WindowChanged)
        self._wake(effect.share_partition)
        if effect.failed:
            self.failures.report(effect)
        if effect.has_expired_lock:
            self.failures.log_expired_lock(effect.share_partition[0])

    def wake_all(self) -> None:
        """Wake the fetches, so that they notice that the coordinator has stopped."""
        for share_partition in self._queues:
            self._wake(share_partition)

    def _wake(self, share_partition: Hashable) -> None:
        if queue := self._queues.get(share_partition):
            next(iter(queue)).set()
