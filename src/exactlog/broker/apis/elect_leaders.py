"""ElectLeaders (key 43), versions 0 to 2.

Elects no leader. One broker leads all partitions and is listed as their first replica, so it is always the preferred
leader. As in Kafka, the response for all partitions omits those that need no election. It needs ALTER on the cluster.

Errors: ELECTION_NOT_NEEDED, UNKNOWN_TOPIC_OR_PARTITION, INVALID_REQUEST, CLUSTER_AUTHORIZATION_FAILED.
"""

from typing import Final

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.rejection import Rejection, reject
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.elect_leaders import (
    ElectLeadersRequest,
    ElectLeadersResponse,
    PartitionResult,
    ReplicaElectionResult,
)

_ELECTION_TYPES: Final = (0, 1)


def handle(request: ElectLeadersRequest, context: RequestContext) -> Message:
    try:
        require_on_cluster(context, Operation.ALTER)
    except KafkaError as error:
        return reject(request, Rejection(error.error_code, str(error), context.api_version))
    if request.election_type not in _ELECTION_TYPES:
        message = "The election type must be 0 (preferred) or 1 (unclean)."
        return reject(request, Rejection(ErrorCode.INVALID_REQUEST, message, context.api_version))
    if request.topic_partitions is None:
        results = [ReplicaElectionResult(topic=topic.name) for topic in context.broker.topics.topics()]
    else:
        results = [
            ReplicaElectionResult(
                topic=each.topic,
                partition_result=tuple(_result(each.topic, index, context) for index in each.partitions),
            )
            for each in request.topic_partitions
        ]
    return ElectLeadersResponse(replica_election_results=tuple(results))


def _result(name: str, index: int, context: RequestContext) -> PartitionResult:
    topic = context.broker.topics.by_name(name)
    if topic is None or not 0 <= index < topic.partition_count:
        error_code = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        message = "The partition does not exist."
    else:
        error_code = ErrorCode.ELECTION_NOT_NEEDED
        message = "The preferred replica is already the leader."
    return PartitionResult(partition_id=index, error_code=error_code, error_message=message)
