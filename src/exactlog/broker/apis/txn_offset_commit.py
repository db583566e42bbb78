"""TxnOffsetCommit (key 28), versions 0 to 6.

Stores offsets that take effect when the producer's transaction commits, and responds when they are durable. From
version 5, it adds the group's `__consumer_offsets` partition to the transaction (KIP-890). Earlier versions need
AddOffsetsToTxn first. Group membership is checked from version 3 (KIP-447).

Errors:
- TRANSACTIONAL_ID_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED and TOPIC_AUTHORIZATION_FAILED.
- INVALID_GROUP_ID, UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID and OFFSET_METADATA_TOO_LARGE.
- UNKNOWN_MEMBER_ID, ILLEGAL_GENERATION, STALE_MEMBER_EPOCH, FENCED_INSTANCE_ID and GROUP_ID_NOT_FOUND.
  Unlike in Kafka, a partition that the member has lost also gets ILLEGAL_GENERATION, in both group protocols.
  See `_reject_lost_partition` in `core/group/committed_offsets.py`.
- INVALID_PRODUCER_ID_MAPPING, INVALID_PRODUCER_EPOCH and CONCURRENT_TRANSACTIONS.
- TRANSACTION_ABORTABLE, or INVALID_TXN_STATE before version 4: the group is not in an open transaction.
- NOT_COORDINATOR and COORDINATOR_NOT_AVAILABLE. The latter is also returned while a coordinator is loading, and when
  too many offsets are pending.
"""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.coordinator.transaction_writes import Writer
from exactlog.broker.handling.coordinator_requests import Later
from exactlog.broker.handling.limit_rejections import log_oversized_metadata, log_transaction_rejection
from exactlog.broker.handling.offset_lookup import RequestedOffsets
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import CommitOutcome, TransactionalCommitRequest
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome, ProducerIdentity
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId
from exactlog.core.model.limits import PENDING_OFFSETS_BYTES_MAX
from exactlog.core.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from exactlog.storage.partition.partition_log import PartitionLog

ABORTABLE_SINCE = 4
ADDS_GROUP_SINCE = 5
TOPIC_IDS_SINCE = 6
GROUP_NOT_FOUND_SINCE = 6

_ERROR_MAPPING: Final = {
    ErrorCode.PRODUCER_FENCED: ErrorCode.INVALID_PRODUCER_EPOCH,
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: ErrorCode.COORDINATOR_NOT_AVAILABLE,
}
"""Coordinator errors that this API reports under another code, as Apache Kafka does."""


def handle(request: TxnOffsetCommitRequest, context: RequestContext) -> TxnOffsetCommitResponse | Later:
    """Commit the offsets of all valid partitions together. Invalid partitions get their own errors."""
    denied = _precheck(request, context)
    if denied is not ErrorCode.NONE:
        return _respond(request, [[denied] * len(topic.partitions) for topic in request.topics])
    requested = RequestedOffsets(request.topics, context, by_id=context.api_version >= TOPIC_IDS_SINCE)
    respond = partial(_merged_response, request, requested, context)
    if not requested.offsets:
        return respond(())
    commit = TransactionalCommitRequest(
        group_id=request.group_id,
        producer=ProducerIdentity(ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch)),
        generation_id=request.generation_id_or_member_epoch,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
        understands_missing_group=context.api_version >= GROUP_NOT_FOUND_SINCE,
        offsets=requested.offsets,
    )
    runner = context.broker.groups.find(request.group_id)
    if runner is None:
        return _write_when_loaded(request, commit, context, respond)
    _write(runner, request, commit, context, respond)
    return None


_Respond = Callable[[Sequence[ErrorCode]], TxnOffsetCommitResponse]


def _merged_response(
    request: TxnOffsetCommitRequest, requested: RequestedOffsets, context: RequestContext, errors: Sequence[ErrorCode]
) -> TxnOffsetCommitResponse:
    log_oversized_metadata("TxnOffsetCommit", request.group_id, errors, context)
    return _respond(request, requested.merge(errors))


def _precheck(request: TxnOffsetCommitRequest, context: RequestContext) -> ErrorCode:
    if not context.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, request.transactional_id):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    return ErrorCode.NONE if request.group_id else ErrorCode.INVALID_GROUP_ID


def _write(
    runner: Runner,
    request: TxnOffsetCommitRequest,
    commit: TransactionalCommitRequest,
    context: RequestContext,
    respond: _Respond,
) -> None:
    writer = Writer(
        transactional_id=request.transactional_id,
        producer_id=commit.producer.producer_id,
        producer_epoch=commit.producer.producer_epoch,
        may_add=context.api_version >= ADDS_GROUP_SINCE,
    )
    if not writer.may_add and (
        context.admit_unless_late(writer.transactional_id, writer.producer_id, writer.producer_epoch) is None
    ):
        return
    context.broker.transactions.writes.write(writer, (_OffsetsInTransaction(runner, writer, commit, context, respond),))


async def _write_when_loaded(
    request: TxnOffsetCommitRequest,
    commit: TransactionalCommitRequest,
    context: RequestContext,
    respond: _Respond,
) -> None:
    runner = await context.broker.groups.load(request.group_id)
    if isinstance(runner, ErrorCode):
        error = _error_for_version(context.api_version, runner)
        context.respond_after_wait(respond((error,) * len(commit.offsets)))
    else:
        _write(runner, request, commit, context, respond)


class _OffsetsInTransaction:
    """Writes one request's offsets into a transaction.

    It responds after two results: the offsets are committed, and so is the partition's membership in the transaction.
    """

    __slots__ = ("_commit", "_context", "_error", "_missing", "_outcome", "_respond", "_runner", "_writer")

    def __init__(
        self,
        runner: Runner,
        writer: Writer,
        commit: TransactionalCommitRequest,
        context: RequestContext,
        respond: _Respond,
    ) -> None:
        self._runner = runner
        self._writer = writer
        self._commit = commit
        self._context = context
        self._respond = respond
        self._missing = 2
        self._error = ErrorCode.NONE
        self._outcome: Sequence[ErrorCode] = ()

    # --- callbacks from the transaction coordinator ---

    @property
    def partition(self) -> PartitionLog:
        """The partition that stores the group's offsets."""
        return self._runner.partition

    def append(self) -> None:
        """Write the offsets, now that the coordinator has accepted the partition into the transaction."""
        commit = self._commit
        self._runner.decide(
            lambda shard, now_ms: shard.commit_transactional_offsets(commit, self, now_ms=now_ms), request_waiter=self
        )

    def on_joined(self, error: ErrorCode) -> None:
        """Receive the result of committing the partition's membership in the transaction."""
        self._end_wait(error)

    def reject(self, error: ErrorCode) -> None:
        """Fail the request without writing, because the transaction coordinator rejected it."""
        writer = self._writer
        log_transaction_rejection(
            "TxnOffsetCommit", writer.transactional_id, error, self._context, may_add=writer.may_add
        )
        self._missing = 1
        self._end_wait(error)

    # --- callbacks from the group coordinator ---

    def respond(self, outcome: Outcome) -> None:
        """Receive the result of each offset."""
        assert isinstance(outcome, CommitOutcome)
        self._outcome = outcome.errors
        if ErrorCode.COORDINATOR_NOT_AVAILABLE in outcome.errors:
            reason = (
                f"group {self._commit.group_id!r}: offsets in open transactions have reached the limit of "
                f"{PENDING_OFFSETS_BYTES_MAX} bytes; retry when some transactions have ended"
            )
            log_rejection("TxnOffsetCommit", ErrorCode.COORDINATOR_NOT_AVAILABLE, reason)
        if (lost := outcome.lost_partition) is not None:
            reason = (
                f"group {self._commit.group_id!r}: {lost.topic}-{lost.partition} has moved from member "
                f"{self._commit.member_id!r} to another one; the client must abort, rewind and poll again"
            )
            log_rejection("TxnOffsetCommit", ErrorCode.ILLEGAL_GENERATION, reason)
        self._end_wait(ErrorCode.NONE)

    def fail(self, error_code: ErrorCode) -> None:
        """Receive an error that applies to all offsets."""
        self._end_wait(error_code)

    def _end_wait(self, error: ErrorCode) -> None:
        if self._error is ErrorCode.NONE:
            self._error = error
        self._missing -= 1
        if not self._missing:
            self._context.finish(lambda: self._context.respond(self._respond(self._errors())))

    def _errors(self) -> Sequence[ErrorCode]:
        if self._error is ErrorCode.NONE:
            return self._outcome
        return (_error_for_version(self._context.api_version, self._error),) * len(self._commit.offsets)


def _error_for_version(version: int, error: ErrorCode) -> ErrorCode:
    if error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        return ErrorCode.INVALID_TXN_STATE
    return _ERROR_MAPPING.get(error, error)


def _respond(request: TxnOffsetCommitRequest, errors: Sequence[Sequence[ErrorCode]]) -> TxnOffsetCommitResponse:
    return TxnOffsetCommitResponse(
        topics=tuple(
            TxnOffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=tuple(
                    TxnOffsetCommitResponsePartition(partition_index=part.partition_index, error_code=error)
                    for part, error in zip(topic.partitions, of_topic, strict=True)
                ),
            )
            for topic, of_topic in zip(request.topics, errors, strict=True)
            if topic.partitions
        )
    )
