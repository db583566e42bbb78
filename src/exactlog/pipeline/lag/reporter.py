"""Copies a reader's offsets to a consumer group.

A stream keeps its progress in a checkpoint, and an export in its table, so the broker cannot see that either has died.
With a copy of the offsets, the broker computes the lag itself, also when the reader is gone.

The copy must never affect a result. Nothing reads it back, and a thread of its own writes it, so a slow or failed
report does not hold up the reader. The group's name has a reserved prefix, because a commit to the group of a stopped
consumer would make that consumer skip records.
"""

import atexit
import logging
import re
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from msgspec import Struct

from exactlog.client.ports import ClientSettings
from exactlog.concurrency.blocking_loop import BlockingLoop
from exactlog.core.group.limits import READER_PREFIX
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.errors import InvariantError, NotFoundError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.errors import InvalidOptionError, explain

_log = logging.getLogger("exactlog.pipeline")

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,200}")
_SETTINGS: Final = ClientSettings(client_id="exactlog-lag", deadline_ms=10_000)
_POLL_S: Final = 1.0
_REPEAT_S: Final = 60.0
"""Unchanged offsets are committed again, because Apache Kafka expires those of a group without members."""
_RETRY_S: Final = 10.0


class SourceOffsets(Struct, frozen=True):
    """A reader's positions in one log, with the ids that it knows of that log."""

    positions: Mapping[TopicPartition, ReadPosition] = {}
    topic_ids: Mapping[str, str] = {}
    cluster_id: str | None = None


class LagGroup(Struct, frozen=True):
    """A reader's consumer group, and the broker that has it."""

    connection: Connection
    group_id: str

    @classmethod
    def named(cls, name: object, bootstrap: str | Connection) -> LagGroup:
        """Convert the arguments `lag_group` and `bootstrap`. Raises `InvalidOptionError`."""
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise InvalidOptionError(
                f"the lag group's name must have 1 to 200 ASCII letters, digits, '.', '_' or '-', but is {name!r}"
            )
        return cls(connection_to(bootstrap), READER_PREFIX + name)


class LagReporter:
    """Reports immediately, and then in a thread until the reader ends, `close` is called or the program exits.

    Args:
        read_offsets: returns how far the reader's output is committed. It is called from that thread.
        is_active: returns whether the reader can still make progress.

    Raises:
        ClientUrlError: the broker's address is malformed.
    """

    def __init__(
        self,
        group: LagGroup,
        read_offsets: Callable[[], Sequence[SourceOffsets]],
        is_active: Callable[[], bool] = lambda: True,
    ) -> None:
        self._group = group
        self._read_offsets = read_offsets
        self._is_active = is_active
        self._client = group.connection.client(_SETTINGS)
        self._loop = BlockingLoop("exactlog-lag-client", closed=lambda: InvariantError("the lag reporter is closed"))
        self._reported: Sequence[SourceOffsets] = ()
        self._repeat_at = 0.0
        self._failure_code: str | None = None
        self._closing = threading.Event()
        self._report()
        self._thread = threading.Thread(target=self._run, name="exactlog-lag", daemon=True)
        atexit.register(self.close)  # A scheduled job exits directly after its last batch.
        self._thread.start()

    def close(self) -> None:
        """Wait for the last report."""
        self._closing.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_last:
            self._closing.wait(_POLL_S if self._failure_code is None else _RETRY_S)
            self._report()
        self._loop.wait(self._client.close())
        self._loop.close()
        atexit.unregister(self.close)

    def _report(self) -> None:
        """Commit the offsets if they have changed or are due again. Log a failure once, until its cause changes."""
        group_id = self._group.group_id
        self._is_last = True  # This stands if the reader cannot be asked, because its Spark session is gone.
        try:
            # This is decided before the offsets are read, or the reader's last commit could fall between the two.
            self._is_last = self._closing.is_set() or not self._is_active()
            sources = self._read_offsets()
            if sources != self._reported or time.monotonic() >= self._repeat_at:
                self._loop.wait(self._commit(sources))
                self._reported = sources
                self._repeat_at = time.monotonic() + _REPEAT_S
        except Exception as raised:  # noqa: BLE001  monitoring must not stop the reader
            error = explain(raised)
            if error.code != self._failure_code:
                _log.warning("cannot report the lag to group %s: %s. %s", group_id, error, error.hint)
            self._failure_code = error.code
        else:
            if self._failure_code is not None:
                _log.warning("the lag is reported to group %s again", group_id)
            self._failure_code = None

    async def _commit(self, sources: Sequence[SourceOffsets]) -> None:
        cluster = await self._client.describe_cluster()
        of_cluster = [source for source in sources if not _differ(source.cluster_id, cluster.cluster_id)]
        names = {name.topic for source in of_cluster for name in source.positions}
        topics = await self._client.list_topics(names=names, include_internal=True)
        topic_ids = {
            TopicPartition(topic.name, number): None if topic.topic_id is None else str(topic.topic_id)
            for topic in topics
            for number in range(topic.partition_count)
        }
        if positions := _positions_in(of_cluster, topic_ids):
            histories = await self._client.describe_histories(positions.keys())
            offsets = {name: _first_unread(position, histories[name]) for name, position in positions.items()}
            await self._client.commit_offsets(self._group.group_id, offsets)
        elif any(source.positions for source in sources):
            example = min(name.topic for source in sources for name in source.positions)
            raise NotFoundError(
                f"the broker at {self._group.connection.bootstrap} has none of the topics that were read",
                hint=f"Name the broker of those topics. The user needs read on the topic {example}, and on the others. "
                "A recreated topic is another one.",
            )


def _positions_in(
    sources: Sequence[SourceOffsets], topic_ids: Mapping[TopicPartition, str | None]
) -> dict[TopicPartition, ReadPosition]:
    """Select the positions that belong to a broker's topics. If two sources read a partition, take the slower one's.

    A name is not enough. In a recreated topic or another cluster, the same offset would hide unread records.
    """
    selected: dict[TopicPartition, ReadPosition] = {}
    for source in sources:
        for name, position in source.positions.items():
            if name in topic_ids and not _differ(source.topic_ids.get(name.topic), topic_ids[name]):
                selected[name] = min(position, selected.get(name, position), key=lambda each: each.offset)
    return selected


def _first_unread(position: ReadPosition, history: PartitionHistory) -> Offset:
    """Return the reader's offset, unless a restore has taken back records. New ones then reuse their offsets."""
    change = check_continuity(position, history)
    return Offset(position.offset if change is None else change.resume.offset)


def _differ(one_id: str | None, other_id: str | None) -> bool:
    return None not in (one_id, other_id) and one_id != other_id
