"""exactlog's two extensions of Produce (feature `exactlog.append`), which append a batch only if conditions hold.

A conditional append is acknowledged when its delta version is published. A retry with the same txn_id gets the original
result. A direct append (level 2 of the feature) is described in `broker/state/direct_appends.py`.
"""

from typing import Final, assert_never

from msgspec.structs import replace

from exactlog.broker.handling.pending_produce import NOT_COMMITTED, ProducedBatch, Result
from exactlog.broker.request_context import RequestContext
from exactlog.broker.state.direct_appends import DirectBatch, DirectResult
from exactlog.core.deltalog.append_conditions import AppendConditions, Committed, Conflicted, PayloadDiffers, Superseded
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.protocol.messages.produce import (
    NO_DELTA_VERSION,
    DirectConditions,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceConditions,
    ProduceRequest,
)
from exactlog.core.record.batch_format import ATTRIBUTES_POSITION, BATCH_OVERHEAD
from exactlog.core.record.record_validation import InvalidRecords
from exactlog.storage.partition.partition_log import AppendRejected

_FLAGS_POSITION: Final = ATTRIBUTES_POSITION + 1
"""The position of the low byte of the batch attributes."""


def check_conditional_request(
    request: ProduceRequest, part: PartitionProduceData, context: RequestContext
) -> InvalidRecords | None:
    """Return the error if the request does not suit the partition's conditional or direct append."""
    if part.conditions is not None and request.acks == 0:
        return InvalidRecords(ErrorCode.INVALID_REQUEST, "A conditional append needs a response, so acks cannot be 0.")
    if part.direct is None:
        return None
    transactional_id, records = request.transactional_id, part.records or b""
    if transactional_id is None or not context.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, transactional_id):
        message = "A direct append needs a transactional id that the client may write with."
        return InvalidRecords(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message)
    is_plain = len(records) < BATCH_OVERHEAD or not records[_FLAGS_POSITION]  # validation rejects a short batch
    if not is_plain or request.acks == 0 or part.conditions is not None:
        message = "A direct append needs acks, a batch that is neither compressed nor transactional, and no txn_id."
        return InvalidRecords(ErrorCode.INVALID_REQUEST, message)
    return None


def append_conditionally(batch: ProducedBatch, requested: ProduceConditions, *, now_ms: int) -> None:
    """Append the batch if its conditions hold, and set its result once its version is published."""
    partition = batch.partition
    conditions = AppendConditions(
        expected_version=None if requested.expected_version == NO_DELTA_VERSION else requested.expected_version,
        txn_id=requested.txn_id,
        payload_crc=f"{requested.payload_crc:08x}",
    )
    outcome = partition.append_conditional(batch.header, batch.records, conditions, now_ms=now_ms)

    def on_published(error: ErrorCode) -> None:
        if error is NO_ERROR:
            result = _conditional_result(batch, outcome)
        elif isinstance(outcome, Committed) and outcome.offset_end < partition.high_watermark:
            # Clients take a storage error to mean that nothing was appended, but these records are visible.
            reason = f"The records are committed, but their version is not published: {partition.storage_error}"
            result = batch.rejection(ErrorCode.REQUEST_TIMED_OUT, reason)
        else:
            result = batch.rejection(error, partition.storage_error or NOT_COMMITTED)
        batch.produce.set_result(batch.result_index, result)

    partition.when_published(on_published)


def _conditional_result(
    batch: ProducedBatch, outcome: Committed | Conflicted | Superseded | PayloadDiffers | AppendRejected
) -> Result:
    match outcome:
        case Committed():
            return PartitionProduceResponse(
                index=batch.data.index,
                base_offset=outcome.offset_start,
                log_start_offset=batch.partition.log_start_offset,
                delta_version=outcome.version,
            )
        case Conflicted(expected=expected, actual=actual):
            message = f"The append expects delta version {expected}; the newest one is {actual}."
            return replace(batch.rejection(ErrorCode.INVALID_UPDATE_VERSION, message), delta_version=actual)
        case PayloadDiffers(message=message, version=version):
            return replace(batch.rejection(ErrorCode.INVALID_REQUEST, message), delta_version=version)
        case AppendRejected(error_code=error_code, message=message):
            return batch.rejection(error_code, message)
        case Superseded():
            raise InvariantError("a Produce request has no origin sequence, so it cannot be superseded")
        case unreachable:
            assert_never(unreachable)


def append_directly(batch: ProducedBatch, conditions: DirectConditions, *, now_ms: int) -> None:
    """Execute a direct append, and set its result after the commit."""
    produce, partition = batch.produce, batch.partition
    broker = produce.context.broker
    name, topic = produce.request.transactional_id, broker.topics.by_name(partition.topic_partition.topic)
    if name is None or topic is None:
        raise InvariantError("a direct append without a transactional id or a topic passed validation")

    def on_result(result: DirectResult) -> None:
        broker.first_sequences.end(batch.sender)  # its writer has only one batch in flight
        if result.rejection is None:
            response = PartitionProduceResponse(
                index=batch.data.index, base_offset=result.base_offset, log_start_offset=partition.log_start_offset
            )
        else:
            response = batch.rejection(result.rejection.error_code, result.rejection.message)
        produce.set_result(batch.result_index, replace(response, direct=result.outcome))

    direct = DirectBatch(name, conditions, batch.header, batch.records, batch.data.records or b"")
    broker.direct_appends.append(topic, partition, direct, on_result, now_ms=now_ms)
