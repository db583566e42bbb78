"""AlterPartitionReassignments (key 45), versions 0 to 1.

Accepts only the assignment that Metadata reports, which is complete immediately. It needs ALTER on the cluster.

Errors: INVALID_REPLICA_ASSIGNMENT, INVALID_REPLICATION_FACTOR, NO_REASSIGNMENT_IN_PROGRESS, UNKNOWN_TOPIC_OR_PARTITION,
CLUSTER_AUTHORIZATION_FAILED.

Not done: changing a partition's replicas (INVALID_REPLICA_ASSIGNMENT).
"""

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.rejection import Rejection, reject
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)


def handle(request: AlterPartitionReassignmentsRequest, context: RequestContext) -> Message:
    try:
        require_on_cluster(context, Operation.ALTER)
    except KafkaError as error:
        return reject(request, Rejection(error.error_code, str(error), context.api_version))
    if not request.topics:
        return AlterPartitionReassignmentsResponse()
    replicas = context.view().replicas
    may_resize = request.allow_replication_factor_change
    responses = []
    for wanted in request.topics:
        topic = context.broker.topics.by_name(wanted.name)
        partition_count = 0 if topic is None else topic.partition_count
        results = []
        for partition in wanted.partitions:
            error_code, message = _check(partition, partition_count, replicas, may_resize=may_resize)
            results.append(
                ReassignablePartitionResponse(
                    partition_index=partition.partition_index, error_code=error_code, error_message=message
                )
            )
        responses.append(ReassignableTopicResponse(name=wanted.name, partitions=tuple(results)))
    return AlterPartitionReassignmentsResponse(
        allow_replication_factor_change=may_resize, error_message=None, responses=tuple(responses)
    )


def _check(
    wanted: ReassignablePartition, partition_count: int, replicas: tuple[int, ...], *, may_resize: bool
) -> tuple[ErrorCode, str | None]:
    if not 0 <= wanted.partition_index < partition_count:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "The partition does not exist."
    if wanted.replicas is None:
        return ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, None
    if wanted.replicas == replicas:
        return ErrorCode.NONE, None
    is_valid = 0 < len(wanted.replicas) == len(set(replicas).intersection(wanted.replicas))
    if is_valid and len(wanted.replicas) != len(replicas) and not may_resize:
        return ErrorCode.INVALID_REPLICATION_FACTOR, f"The replication factor is {len(replicas)}, and may not change."
    return ErrorCode.INVALID_REPLICA_ASSIGNMENT, (
        f"Every partition has the replicas {list(replicas)}. `exactlog cluster` changes the leader or the members."
    )
