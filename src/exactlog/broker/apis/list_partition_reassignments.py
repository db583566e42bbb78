"""ListPartitionReassignments (key 46), version 0.

Returns no reassignments, because every broker holds every partition. It needs DESCRIBE on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED.
"""

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)


def handle(_: ListPartitionReassignmentsRequest, context: RequestContext) -> ListPartitionReassignmentsResponse:
    try:
        require_on_cluster(context, Operation.DESCRIBE)
    except KafkaError as error:
        return ListPartitionReassignmentsResponse(error_code=error.error_code, error_message=str(error))
    return ListPartitionReassignmentsResponse(error_message=None)
