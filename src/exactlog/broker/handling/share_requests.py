"""What ShareFetch and ShareAcknowledge have in common: the share session and the acknowledgements.

A fetch with epoch 0 opens a session, and each later request of either API counts up. Epoch -1 closes it, and so does
the end of the connection that opened it. Closing releases the member's records.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final
from uuid import UUID

from exactlog.broker.coordinator.share_sessions import ShareSession
from exactlog.broker.handling.share_shard import ShareShard, check_member_id, require_on_group
from exactlog.broker.rejection_log import logged_error
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.definition import INT_MAX
from exactlog.core.group.share.runs import RecordLock, SharePartition
from exactlog.core.group.share.window import AcknowledgedRange, AcknowledgeType, ShareWindow, parse_acknowledgements
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import SHARE_SESSION_PARTITIONS_MAX
from exactlog.core.protocol.messages.share_acknowledge import (
    AcknowledgementBatch,
    LeaderIdAndEpoch,
    ShareAcknowledgeRequest,
)
from exactlog.core.protocol.messages.share_fetch import ShareFetchRequest

OPENING_EPOCH: Final = 0
CLOSING_EPOCH: Final = -1
ACKNOWLEDGE_MESSAGES: Final = {
    ErrorCode.INVALID_RECORD_STATE: "The member does not hold the lock of every record, or may not renew it. "
    "A lock expires after share.record.lock.duration.ms."
}

type PartitionId = tuple[UUID, int]


class SessionRequest:
    """One request in its session. Create it with `begin`.

    Attributes:
        added: the partitions that the request has added to the session.
        acknowledged: the outcome for each partition that has acknowledgements.
    """

    def __init__(
        self, request: ShareFetchRequest | ShareAcknowledgeRequest, context: RequestContext, shard: ShareShard
    ) -> None:
        self.context = context
        self.shard = shard
        self.member_id = check_member_id(request.member_id)
        self.config = shard.config()
        self.added: list[PartitionId] = []
        self.acknowledged: dict[PartitionId, ErrorCode] = {}
        self._request = request
        self._sessions = context.broker.groups.share_sessions
        self._key = (shard.group_id, self.member_id)
        self.session = self._open() if request.share_session_epoch == OPENING_EPOCH else self._continue()

    @classmethod
    async def begin(
        cls, request: ShareFetchRequest | ShareAcknowledgeRequest, context: RequestContext
    ) -> SessionRequest:
        """Advance the session and apply the acknowledgements.

        Raises:
            KafkaError: the whole request is rejected.
        """
        if request.group_id is None:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id is null.")
        require_on_group(Operation.READ, request.group_id, context)
        begun = cls(request, context, await ShareShard.load(request.group_id, context.broker))
        if isinstance(request, ShareFetchRequest):
            begun._update_partitions(request)
        begun._acknowledge_all()
        if request.share_session_epoch == CLOSING_EPOCH:
            begun._close()
        elif request.share_session_epoch == OPENING_EPOCH:
            context.when_abandoned(begun._close)
        return begun

    # --- the session ---

    @property
    def is_open(self) -> bool:
        """Whether the session has been neither closed nor replaced."""
        return self._sessions.by_member.get(self._key) is self.session

    def _open(self) -> ShareSession:
        if isinstance(self._request, ShareAcknowledgeRequest):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "Only a fetch can open a share session.")
        if self._batches():
            raise KafkaError(ErrorCode.INVALID_REQUEST, "The fetch that opens a session cannot acknowledge records.")
        sessions = self._sessions.by_member
        if self._key in sessions:  # the member keeps its locks, because it may still be working on those records
            sessions[self._key].detach()
        elif len(sessions) >= self.context.broker.config.group_share_max_share_sessions:
            reason = f"The broker already has {len(sessions)} share sessions. Raise group.share.max.share.sessions."
            raise logged_error("ShareFetch", ErrorCode.SHARE_SESSION_LIMIT_REACHED, reason)
        sessions[self._key] = ShareSession(partial(self.context.forget_abandoned, self._close))
        return sessions[self._key]

    def _continue(self) -> ShareSession:
        session = self._sessions.by_member.get(self._key)
        if session is None:
            raise KafkaError(ErrorCode.SHARE_SESSION_NOT_FOUND, "The member has no share session. Open a new one.")
        if self._request.share_session_epoch not in (session.epoch, CLOSING_EPOCH):
            raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, f"The session's epoch is {session.epoch}.")
        session.epoch = session.epoch % INT_MAX + 1
        return session

    def _update_partitions(self, request: ShareFetchRequest) -> None:
        partitions = self.session.partitions
        named = ((topic.topic_id, each.partition_index) for topic in request.topics for each in topic.partitions)
        self.added = [partition_id for partition_id in named if partition_id not in partitions]
        partitions.update(dict.fromkeys(self.added))
        for forgotten in request.forgotten_topics_data:
            for index in forgotten.partitions:
                partitions.pop((forgotten.topic_id, index), None)
        if self.added and self._sessions.count_partitions() > SHARE_SESSION_PARTITIONS_MAX:
            self._close()
            reason = f"All share sessions together may have {SHARE_SESSION_PARTITIONS_MAX} partitions."
            raise logged_error("ShareFetch", ErrorCode.SHARE_SESSION_LIMIT_REACHED, reason)

    def _close(self) -> None:
        self._sessions.by_member.pop(self._key).detach()
        runner = self.context.broker.groups.find(self.shard.group_id)  # it may have been reloaded since
        if runner is not None:
            runner.decide(lambda shard, _: shard.open_shares().release_member(*self._key))

    # --- partitions ---

    def find_topic(self, partition_id: PartitionId) -> Topic:
        """Return the topic of a partition that the client may read, or raise `KafkaError`."""
        topic_id, index = partition_id
        topic = self.context.broker.topics.by_id(topic_id)
        if topic is None:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_ID)
        if not self.context.allows(Operation.READ, ResourceType.TOPIC, topic.name):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        if not 0 <= index < topic.partition_count:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return topic

    def share_partition(self, partition_id: PartitionId) -> SharePartition:
        return SharePartition(self.shard.group_id, *partition_id)

    def change_window[Entry](
        self, partition_id: PartitionId, change: Callable[[ShareWindow, RecordLock], Entry]
    ) -> Entry:
        """Decide a change of a window. It may give records to the new lock that it is passed."""
        share_partition = self.share_partition(partition_id)
        lock = RecordLock(share_partition, self.member_id, self.config.share_delivery_count_limit)
        duration_ms = self.config.share_record_lock_duration_ms
        return self.shard.decide(
            lambda draft: self.shard.machine.change_window(
                share_partition, lambda window: change(window, lock), draft, lock_duration_ms=duration_ms
            )
        )

    # --- acknowledgements ---

    def _batches(self) -> dict[PartitionId, list[AcknowledgementBatch]]:
        batches: dict[PartitionId, list[AcknowledgementBatch]] = {}
        for topic in self._request.topics:
            for each in topic.partitions:
                if each.acknowledgement_batches or isinstance(self._request, ShareAcknowledgeRequest):
                    batches.setdefault((topic.topic_id, each.partition_index), []).extend(each.acknowledgement_batches)
        return batches

    def _acknowledge_all(self) -> None:
        for partition_id, batches in self._batches().items():
            try:
                self.acknowledged[partition_id] = self._acknowledge(partition_id, batches)
            except KafkaError as error:
                self.acknowledged[partition_id] = partition_error(error)

    def _acknowledge(self, partition_id: PartitionId, batches: list[AcknowledgementBatch]) -> ErrorCode:
        self.find_topic(partition_id)
        ranges = parse_acknowledgements(batches, may_renew=self._request.is_renew_ack)
        if ranges is None:
            return ErrorCode.INVALID_REQUEST
        is_renewing = any(each.verdict is AcknowledgeType.RENEW for each in ranges)
        if is_renewing and not self.config.share_renew_acknowledge_enable:
            return ErrorCode.INVALID_RECORD_STATE
        is_held = self.change_window(partition_id, partial(self._apply_verdicts, ranges))
        return ErrorCode.NONE if is_held else ErrorCode.INVALID_RECORD_STATE

    def _apply_verdicts(self, ranges: Sequence[AcknowledgedRange], window: ShareWindow, renewal: RecordLock) -> bool:
        is_held = window.acknowledge(ranges, renewal)
        if is_held and self.session.polls:
            self.session.polls.on_acknowledged(
                renewal,
                window.locks(),
                released=sum(each.end - each.first for each in ranges if each.verdict is AcknowledgeType.RELEASE),
                lock_ms=self.config.share_record_lock_duration_ms,
                now_ms=self.context.broker.clock.monotonic_ms(),
            )
        return is_held

    async def commit(self) -> ErrorCode:
        """Wait for the commit. If it fails, fail all acknowledgements and return the error for the partitions."""
        try:
            await self.shard.committed()
        except KafkaError as error:
            self.acknowledged = dict.fromkeys(self.acknowledged, partition_error(error))
            return partition_error(error)
        return ErrorCode.NONE


def partition_error(error: KafkaError) -> ErrorCode:
    """Return a partition's error code. Share consumers retry only after the errors of a partition's leader."""
    if error.error_code in (ErrorCode.NOT_COORDINATOR, ErrorCode.LEADER_NOT_AVAILABLE):
        return ErrorCode.NOT_LEADER_OR_FOLLOWER
    return error.error_code


def leader_after(*errors: ErrorCode) -> LeaderIdAndEpoch:
    """Return the field `current_leader`. After an error that makes clients read it, its default would name node 0."""
    if ErrorCode.NOT_LEADER_OR_FOLLOWER in errors:
        return LeaderIdAndEpoch(leader_id=-1, leader_epoch=-1)
    return LeaderIdAndEpoch()


def by_topic_id[Entry](
    partition_ids: Iterable[PartitionId], describe: Callable[[PartitionId], Entry]
) -> dict[UUID, list[Entry]]:
    """Build the partitions' response entries, grouped by topic."""
    topics: dict[UUID, list[Entry]] = {}
    for partition_id in partition_ids:
        topics.setdefault(partition_id[0], []).append(describe(partition_id))
    return topics
