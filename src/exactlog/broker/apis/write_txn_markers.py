"""WriteTxnMarkers (key 27), versions 0 to 2.

Writes transaction markers directly to partitions, bypassing the coordinator, so that an administrator can abort a
hanging transaction (KIP-664). A marker in `__consumer_offsets` applies or discards the transaction's offsets. Version 2
carries the transaction version. From transaction version 2, a marker's epoch must exceed that of its transaction
(KIP-1228).

Errors: CLUSTER_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION, TRANSACTION_COORDINATOR_FENCED (the partition has a
marker from a newer coordinator), INVALID_PRODUCER_EPOCH, INVALID_REQUEST (missing producer id or epoch),
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR.
"""

from collections.abc import Sequence

from exactlog.broker.handling.coordinator_requests import OutcomeCollector
from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN, in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.decisions import Outcome, ProducerIdentity
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.protocol.messages.write_txn_markers import (
    WritableTxnMarkerPartitionResult,
    WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from exactlog.core.record.control_record_format import TransactionMarker


async def handle(request: WriteTxnMarkersRequest, context: RequestContext) -> WriteTxnMarkersResponse | None:
    """Append the markers, and respond when they are committed."""
    targets = [
        (marker, TopicPartition(topic.name, index))
        for marker in request.markers
        for topic in marker.topics
        for index in topic.partition_indexes
    ]
    if not _may_write(context):
        return _respond(request, [ErrorCode.CLUSTER_AUTHORIZATION_FAILED] * len(targets))
    writer = context.broker.transactions.markers
    await writer.make_ready(list(dict.fromkeys(partition for _, partition in targets)))
    slots = OutcomeCollector(len(targets), context, lambda outcomes: _respond(request, outcomes)).slots
    async for (marker, partition), slot in in_turns(zip(targets, slots, strict=True), CHEAP_ENTRIES_PER_TURN):
        if marker.producer_id < 0 or marker.producer_epoch < 0:
            slot.fail(ErrorCode.INVALID_REQUEST)
            continue
        writer.append(
            partition,
            TransactionMarker(is_commit=marker.transaction_result, coordinator_epoch=marker.coordinator_epoch),
            ProducerIdentity(ProducerId(marker.producer_id), ProducerEpoch(marker.producer_epoch)),
            transaction_version=marker.transaction_version,
            then=slot.fail,
        )
    return None


def _may_write(context: RequestContext) -> bool:
    """Return whether the client is an administrator or another broker."""
    return context.allows_on_cluster(Operation.ALTER) or context.allows(
        Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME
    )


def _respond(request: WriteTxnMarkersRequest, outcomes: Sequence[Outcome | ErrorCode]) -> WriteTxnMarkersResponse:
    """Build one result per producer id, as Apache Kafka does, because clients read the results into a map."""
    errors = iter([outcome if isinstance(outcome, ErrorCode) else ErrorCode.NONE for outcome in outcomes])
    results: dict[int, dict[str, dict[int, ErrorCode]]] = {}
    for marker in request.markers:
        for topic in marker.topics:
            for index in topic.partition_indexes:
                results.setdefault(marker.producer_id, {}).setdefault(topic.name, {})[index] = next(errors)
    return WriteTxnMarkersResponse(
        markers=tuple(
            WritableTxnMarkerResult(
                producer_id=producer_id,
                topics=tuple(
                    WritableTxnMarkerTopicResult(
                        name=topic,
                        partitions=tuple(
                            WritableTxnMarkerPartitionResult(partition_index=index, error_code=error)
                            for index, error in of_topic.items()
                        ),
                    )
                    for topic, of_topic in of_producer.items()
                ),
            )
            for producer_id, of_producer in results.items()
        )
    )
