"""Notices that a store has lost writes that it had acknowledged.

A restore, a failover or a crash of Cassandra takes a store back to an earlier moment. The log still has the actions,
so nothing is lost for good unless a process relies on what it knew before. Every store with a database keeps two rules:

1. A writer stops, because it would move the pointer past actions that the store no longer has (`RollbackGuard`).
2. A reader gets no head row, because it would combine the row with a later pointer from a cache (`ReturnedPointers`).

A pointer that has moved back proves a loss. The rows that were written after the pointer's last move can be lost
without that sign. So both rules also compare a *server*: any value that changes when the database may have restarted.
"""

from collections.abc import Awaitable, Callable, Mapping

from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.rows import PointerRow
from exactlog.core.model.ids import TopicPartition


class RollbackGuard:
    """Stops a partition's writer until it reads the pointer again, which gives it a new guard.

    Attributes:
        pointer: the highest offset to which this writer has moved the pointer or has seen it moved.
    """

    def __init__(self, topic_partition: TopicPartition, pointer: PointerRow | None = None) -> None:
        self.pointer = offset_of(pointer)
        self._topic_partition = topic_partition
        self._server: object = None

    def check(self, server: object, stored: PointerRow | None) -> None:
        """Raise `Retriable` if the pointer has moved back, or the server is not the one of the earlier writes."""
        if offset_of(stored) < self.pointer:
            raise rolled_back(self._topic_partition)
        self.check_server(server)

    def check_server(self, server: object) -> None:
        """Raise `Retriable` if the server is not the one of the earlier writes."""
        if self._server not in (None, server):
            raise rolled_back(self._topic_partition)
        self._server = server


class ReturnedPointers:
    """The highest pointers that an open store has returned to readers.

    Before it reads a head row, the store calls `unconfirmed`. If that returns offsets, it reads the topic's pointers
    and calls `confirm`. In the other order, a pointer that advanced in between would look like a loss.
    """

    def __init__(self) -> None:
        self._highest: dict[str, dict[int, int]] = {}  # by topic and partition
        self._confirmed_on: dict[str, object] = {}  # by topic, the server that was last seen to have those pointers

    async def read(
        self, topic_partition: TopicPartition, select: Callable[[TopicPartition], Awaitable[PointerRow | None]]
    ) -> PointerRow | None:
        """Return the pointer that `select` finds, and remember it."""
        topic, partition = topic_partition
        highest = self._highest.setdefault(topic, {})
        before = highest.get(partition, -1)  # a concurrent read may overtake this one
        pointer = await select(topic_partition)
        offset = offset_of(pointer)
        if offset < before:  # restored into the running server
            self._confirmed_on.pop(topic, None)
        elif offset > highest.get(partition, -1):
            highest[partition] = offset
        return pointer

    def unconfirmed(self, topic: str, server: object) -> Mapping[int, int]:
        """Return the offsets that this server may have lost, by partition."""
        if self._confirmed_on.get(topic, self) == server:  # `self` equals no server
            return {}
        return dict(self._highest.get(topic, {}))

    def confirm(
        self, topic: str, server: object, returned: Mapping[int, int], stored: Mapping[int, PointerRow]
    ) -> None:
        """Raise `Retriable` unless the stored pointers have reached the result of `unconfirmed`."""
        for partition, offset in returned.items():
            if offset_of(stored.get(partition)) < offset:
                raise Retriable(
                    f"the store had reached offset {offset} of {TopicPartition(topic, partition)}, and has lost it in "
                    "a failover, crash or restore",
                    hint="wait until a replicator has caught up, or open the journals and their store again",
                )
        self._confirmed_on[topic] = server

    def forget(self, topic: str) -> None:
        """Forget a topic whose pointers were deleted on purpose."""
        self._highest.pop(topic, None)


def offset_of(pointer: PointerRow | None) -> int:
    """Return the last replicated offset, which is -1 without a pointer."""
    return -1 if pointer is None else pointer.offset


def rolled_back(topic_partition: TopicPartition) -> Retriable:
    """Build the error that stops a partition's writer."""
    return Retriable(
        f"{topic_partition}: the store was restarted or restored, and may have lost recent writes",
        hint="read the pointer again and resume from it, as a replicator does by itself",
    )
