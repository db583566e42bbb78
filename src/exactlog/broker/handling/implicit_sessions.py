"""Gives a consumer that opens no fetch session most of the savings of one. librdkafka and aiokafka open none.

Each of its requests lists all of its partitions, and each response must too. An *implicit session* compares a request
with the previous one on the same connection. Only the partitions whose entry or log has changed are read again, and
the others keep their encoded results. The responses are the same without a session, so one may end at any time.
"""

from collections.abc import Hashable, Sequence
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.broker.request_context import RequestContext
from exactlog.broker.state.fetch_sessions import FetchScope, Partitions, Read, Sessions
from exactlog.broker.state.idle_partitions import IdlePartitions, Watched
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.log.fetch_session import FINAL_EPOCH, NO_SESSION_ID, PartitionKey, SessionPartition
from exactlog.core.protocol.fetch_parts import FetchParts
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, PartitionData

PARTITIONS_MIN: Final = 8
"""Reading fewer partitions is cheaper than tracking them."""
_NO_DATA: Final = PartitionData()


def take_implicit(request: FetchRequest, context: RequestContext, *, takes_ids: bool) -> ImplicitSession | None:
    """Apply a request to its connection's implicit session. Return None if the request must do without one."""
    if request.session_id != NO_SESSION_ID or request.session_epoch != FINAL_EPOCH:
        return None
    count = sum([len(topic.partitions) for topic in request.topics])
    if count < PARTITIONS_MIN:
        return None
    session = context.implicit_session
    if not isinstance(session, ImplicitSession):
        session = _open(context)
    elif session.is_busy:
        return None
    elif not session.can_serve(context):
        _end(session, context)
        session = _open(context)
    if session.reserve(count) and session.compare(request, context, takes_ids=takes_ids):
        return session
    _end(session, context)
    return None


def _open(context: RequestContext) -> ImplicitSession:
    session = ImplicitSession(context.broker.fetch_sessions, context.api_version)
    context.implicit_session = session
    context.when_abandoned(session.close)
    return session


def _end(session: ImplicitSession, context: RequestContext) -> None:
    context.implicit_session = None
    context.forget_abandoned(session.close)
    session.close()


class _Entry(Struct, eq=False):
    """One partition of the latest request.

    Attributes:
        turn: increases along a request, and from one request to the next.
        data: the partition's result, which is valid only while the partition is idle. It never has records.
        encoded: the bytes of `data`.
        fresh: the result of an active partition, only while a response is built.
    """

    key: PartitionKey
    topic_name: str
    requested: FetchPartition
    turn: int = -1
    data: PartitionData = _NO_DATA
    encoded: Buffer = b""
    fresh: PartitionData | None = None


class ImplicitSession(FetchScope):
    """The partitions of a connection's latest request, which is also the scope of that request.

    Attributes:
        is_busy: whether that request has no response yet. A pipelined request cannot use the session meanwhile.
    """

    def __init__(self, sessions: Sessions, version: int) -> None:
        super().__init__({})
        self._tracked = IdlePartitions(())
        self.idle = self._tracked
        self.is_busy = False
        self._sessions = sessions
        self._version = version
        self._parts = FetchParts(version)
        self._entries: dict[str | UUID, dict[int, _Entry]] = {}
        self._listed: list[tuple[str | UUID, list[_Entry]]] = []
        self._turn = 0
        self._reserved = 0
        self._is_closed = False

    def can_serve(self, context: RequestContext) -> bool:
        """Return whether the kept results apply. A connection gets another broker when its follower takes over."""
        return self._sessions is context.broker.fetch_sessions and self._version == context.api_version

    def reserve(self, count: int) -> bool:
        """Count this many partitions against the broker's limit, and return whether they fit."""
        self._sessions.implicit_partitions += count - self._reserved
        self._reserved = count
        return self._sessions.is_within_limit and not self._is_closed

    def close(self) -> None:
        self._is_closed = True
        self.reserve(0)
        self._tracked.close()
        self._entries = {}
        self._listed = []

    # --- the request ---

    def compare(self, request: FetchRequest, context: RequestContext, *, takes_ids: bool) -> bool:
        """Activate the new and changed partitions. Return False for an unknown topic or a repeated partition."""
        topics = context.broker.topics
        first_turn = self._turn
        self._listed = []
        for requested in request.topics:
            topic = topics.by_id(requested.topic_id) if takes_ids else topics.by_name(requested.topic)
            if topic is None:
                return False
            key: str | UUID = topic.topic_id if takes_ids else topic.name
            if requested.partitions and not self._compare_topic(key, topic.name, requested.partitions, first_turn):
                return False
        if sum([len(entries) for entries in self._entries.values()]) > self._turn - first_turn:
            self._forget_before(first_turn)
        self.is_busy = True
        return True

    def _compare_topic(self, topic: str | UUID, name: str, parts: tuple[FetchPartition, ...], first_turn: int) -> bool:
        entries = self._entries.setdefault(topic, {})
        if not self._listed or self._listed[-1][0] != topic:
            self._listed.append((topic, []))
        listed = self._listed[-1][1]
        for part in parts:
            entry = entries.get(part.partition)
            if entry is None:
                entry = entries[part.partition] = _Entry((topic, part.partition), name, part)
                self._tracked.activate((entry.key,))
            elif entry.turn >= first_turn:
                return False
            elif entry.requested != part:
                entry.requested = part
                self._tracked.activate((entry.key,))
            entry.turn = self._turn
            self._turn += 1
            listed.append(entry)
        return True

    def _forget_before(self, turn: int) -> None:
        for topic, entries in list(self._entries.items()):
            unlisted = [entry.key for entry in entries.values() if entry.turn < turn]
            self._tracked.forget(unlisted)
            for _, index in unlisted:
                del entries[index]
            if not entries:
                del self._entries[topic]

    # --- reading ---

    def to_read(self, conditions: Hashable) -> Partitions:
        if self._is_closed:  # the client disconnected while a partition was opening
            return {}
        self._tracked.assume(conditions)
        active = sorted([self._entries[topic][index] for topic, index in self._tracked.active], key=_turn_of)
        return {entry.key: SessionPartition(entry.requested, entry.topic_name) for entry in active}

    def rest(self, key: PartitionKey, data: PartitionData, watched: Watched) -> None:
        """Reuse the result of an idle partition until the partition changes."""
        entry = self._entries[key[0]][key[1]]
        entry.data = data
        (entry.encoded,) = self._parts.partition(data)
        self._tracked.rest(key, watched)

    # --- the response ---

    def encode(self, found: Sequence[Read]) -> list[Buffer]:
        """End the request, and return its encoded response. `found` has the active partitions, without an error."""
        self.is_busy = False
        for key, data in found:
            entry = self._entries[key[0]][key[1]]
            if data is not entry.data:
                entry.fresh = data
        parts: list[Buffer] = []
        small: list[Buffer] = [self._parts.start(len(self._listed))]
        for topic, entries in self._listed:
            small.append(self._parts.topic(topic, len(entries)))
            for entry in entries:
                if entry.fresh is None:
                    small.append(entry.encoded)
                    continue
                start, *records_and_end = self._parts.partition(entry.fresh)
                entry.fresh = None
                small.append(start)
                if records_and_end:
                    parts += [b"".join(small), records_and_end[0]]
                    small = records_and_end[1:]
            small.append(self._parts.end)
        small.append(self._parts.end)
        parts.append(b"".join(small))
        return parts

    def complete(self, found: Sequence[Read]) -> list[Read]:
        """End the request, and return the results of all of its partitions in order."""
        self.is_busy = False
        fresh = dict(found)
        return [(entry.key, fresh.get(entry.key, entry.data)) for _, entries in self._listed for entry in entries]


def _turn_of(entry: _Entry) -> int:
    return entry.turn
