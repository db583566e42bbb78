"""Incremental fetch sessions (KIP-227), in which requests and responses carry only changes.

A client opens a session with a full request. Later requests list only the partitions that were added, changed or
removed, and responses omit partitions with nothing new. Each request carries the next epoch, so a lost message is
always detected:

    session id, epoch          meaning
    any id, -1                 full request without a session; closes the named session
    any id, 0                  full request that opens a session; closes the named session
    open id, the next epoch    incremental request
    open id, another epoch     rejected with INVALID_FETCH_SESSION_EPOCH
    anything else              rejected with FETCH_SESSION_ID_NOT_FOUND

A session outlives its connection. It ends when the client closes it, when it becomes empty, or when it is evicted.
Eviction follows Apache Kafka's ``FetchSessionCacheShard`` (trunk of August 2026). It picks the least recently used
session if that has been idle for two minutes. Otherwise it picks the smallest session that is at least two minutes old
and smaller than the new one. If there is no room, or a topic name is too long to be valid, the client gets full
responses with session id 0.
"""

from collections.abc import Callable, Iterable, Mapping
from itertools import count
from typing import Final, NamedTuple
from uuid import UUID

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import FETCH_SESSION_IDLE_MS, TOPIC_NAME_LENGTH_MAX

NO_SESSION_ID: Final = 0
FINAL_EPOCH: Final = -1
"""The epoch of a sessionless request. It also closes the session that the request names."""
INITIAL_EPOCH: Final = 0
"""The epoch of a request that asks for a new session."""
_EPOCH_MAX: Final = 2**31 - 1

type PartitionKey = tuple[str | UUID, int]
"""A topic, by its name or by its id, and the index of a partition."""


class SentOffsets(NamedTuple):
    """The offsets last sent to the client for a partition. They are -1 after an error."""

    high_watermark: int
    last_stable_offset: int
    log_start_offset: int


NOTHING_SENT: Final = SentOffsets(-1, -1, -1)


class SessionPartition[FetchParams]:
    """One partition of a session.

    Attributes:
        requested: the client's latest fetch parameters.
        topic_name: the topic's name when it was first resolved, or None until then.
        last_sent: the offsets last sent to the client.
        turn: increases along the session's read order.
    """

    __slots__ = ("last_sent", "requested", "topic_name", "turn")

    def __init__(self, requested: FetchParams, topic_name: str | None) -> None:
        self.requested = requested
        self.topic_name = topic_name
        self.last_sent = NOTHING_SENT
        self.turn = 0


type Partitions[FetchParams] = dict[PartitionKey, SessionPartition[FetchParams]]


def next_epoch(epoch: int) -> int:
    """Return the next request epoch. It wraps to 1, because 0 opens a new session."""
    return 1 if epoch == _EPOCH_MAX else epoch + 1


def _has_oversized_name(partitions: Iterable[PartitionKey]) -> bool:
    """Return whether a topic name is too long to be valid, so that caching it would only waste memory."""
    return any(isinstance(topic, str) and len(topic) > TOPIC_NAME_LENGTH_MAX for topic, _ in partitions)


class FetchSession[FetchParams]:
    """One fetch session.

    Attributes:
        session_id: the id that requests carry. It is never 0.
        epoch: the epoch that the next request must carry.
        takes_ids: whether topics are identified by id instead of name.
        partitions: the partitions in read order.
    """

    __slots__ = ("_turns", "created_ms", "epoch", "partitions", "session_id", "takes_ids", "used_ms")

    def __init__(self, session_id: int, partitions: Partitions[FetchParams], *, takes_ids: bool, now_ms: int) -> None:
        self.session_id = session_id
        self.epoch = next_epoch(INITIAL_EPOCH)
        self.takes_ids = takes_ids
        self.partitions = partitions
        self.created_ms = now_ms
        self.used_ms = now_ms
        self._turns = count()
        for partition in partitions.values():
            partition.turn = next(self._turns)

    def select(self, keys: Iterable[PartitionKey]) -> Partitions[FetchParams]:
        """Return some of the partitions in read order, at a cost that does not depend on the others."""
        partitions = self.partitions
        return {key: partitions[key] for key in sorted(keys, key=lambda key: partitions[key].turn)}

    def change(
        self, requested: Mapping[PartitionKey, SessionPartition[FetchParams]], forgotten: Iterable[PartitionKey]
    ) -> None:
        """Add or update the requested partitions, then remove the forgotten ones."""
        for key, partition in requested.items():
            known = self.partitions.get(key)
            if known is None:
                self.partitions[key] = partition
                partition.turn = next(self._turns)
            else:
                known.requested = partition.requested
        for key in forgotten:
            self.partitions.pop(key, None)

    def should_include(self, key: PartitionKey, offsets: SentOffsets, *, has_records: bool, force: bool) -> bool:
        """Return whether the response must include a partition, and if so record `offsets` as sent.

        A partition that returns records moves to the end of the read order, so that no partition starves under a byte
        limit.

        Args:
            offsets: the partition's current offsets.
            has_records: whether the response has records for it.
            force: whether to include it even if it is unchanged, for example to report an error.
        """
        partition = self.partitions.get(key)
        if partition is None:
            return False
        if has_records:
            self.partitions[key] = self.partitions.pop(key)
            partition.turn = next(self._turns)
        elif offsets == partition.last_sent and not force:
            return False
        partition.last_sent = offsets
        return True


class FetchSessions[FetchParams]:
    """The broker's session cache, which limits both the sessions and their total number of partitions.

    Args:
        sessions_max: the maximum number of sessions. 0 disables them.
        partitions_max: the maximum number of partitions across all sessions.
        new_id: returns a random positive id.
        on_ended: called with the id of each session that is closed or evicted.
    """

    def __init__(
        self,
        *,
        sessions_max: int,
        partitions_max: int,
        new_id: Callable[[], int],
        on_ended: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._on_ended = on_ended
        self._sessions_max = sessions_max
        self._partitions_max = partitions_max
        self._new_id = new_id
        self._sessions: dict[int, FetchSession[FetchParams]] = {}  # least recently used first
        self.partition_count = 0
        self.evictions = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def open(
        self, partitions: Partitions[FetchParams], *, takes_ids: bool, now_ms: int
    ) -> FetchSession[FetchParams] | None:
        """Open a session, or return None if there is no room for it."""
        if _has_oversized_name(partitions) or not self._make_room(len(partitions), now_ms=now_ms):
            return None
        session_id = self._new_id()
        while session_id in self._sessions:
            session_id = self._new_id()
        session = FetchSession(session_id, partitions, takes_ids=takes_ids, now_ms=now_ms)
        self._sessions[session_id] = session
        self.partition_count += len(partitions)
        return session

    def resume(
        self,
        session_id: int,
        epoch: int,
        *,
        takes_ids: bool,
        requested: Mapping[PartitionKey, SessionPartition[FetchParams]],
        forgotten: Iterable[PartitionKey],
        now_ms: int,
    ) -> FetchSession[FetchParams] | ErrorCode | None:
        """Apply an incremental request. Return None if the session became empty and was closed."""
        session = self._sessions.get(session_id)
        if session is None:
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        if epoch != session.epoch:
            return ErrorCode.INVALID_FETCH_SESSION_EPOCH
        if takes_ids != session.takes_ids:
            return ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR
        if _has_oversized_name(requested):
            self.end(session_id)
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        count_before = len(session.partitions)
        session.change(requested, forgotten)
        self.partition_count += len(session.partitions) - count_before
        if not session.partitions:
            self.end(session_id)
            return None
        if self.partition_count > self._partitions_max:  # the session grew too large; the client sees an eviction
            self.end(session_id)
            return ErrorCode.FETCH_SESSION_ID_NOT_FOUND
        session.epoch = next_epoch(epoch)
        session.used_ms = now_ms
        self._sessions[session_id] = self._sessions.pop(session_id)
        return session

    def find(self, session_id: int) -> FetchSession[FetchParams] | None:
        """Look up a session without marking it as used."""
        return self._sessions.get(session_id)

    def end(self, session_id: int) -> None:
        """Close a session if it exists."""
        session = self._sessions.pop(session_id, None)
        if session is not None:
            self.partition_count -= len(session.partitions)
            self._on_ended(session_id)

    def _make_room(self, size: int, *, now_ms: int) -> bool:
        if self._sessions_max == 0 or size > self._partitions_max:
            return False
        while len(self._sessions) >= self._sessions_max or self.partition_count + size > self._partitions_max:
            victim = self._find_victim(size, now_ms=now_ms)
            if victim is None:
                return False
            self.end(victim.session_id)
            self.evictions += 1
        return True

    def _find_victim(self, size: int, *, now_ms: int) -> FetchSession[FetchParams] | None:
        oldest = next(iter(self._sessions.values()), None)
        if oldest is not None and now_ms - oldest.used_ms > FETCH_SESSION_IDLE_MS:
            return oldest
        smaller = (
            session
            for session in self._sessions.values()
            if len(session.partitions) < size and now_ms - session.created_ms > FETCH_SESSION_IDLE_MS
        )
        return min(smaller, key=lambda session: len(session.partitions), default=None)
