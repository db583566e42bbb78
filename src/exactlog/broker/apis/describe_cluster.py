"""DescribeCluster (key 60), versions 0 to 2.

Returns the cluster id, the controller and the brokers. It needs no permission, and can report the client's authorized
operations on the cluster (KIP-430).

Errors: UNSUPPORTED_ENDPOINT_TYPE, MISMATCHED_ENDPOINT_TYPE (the request asks for controllers),
CLUSTER_AUTHORIZATION_FAILED (only for the status of the members, which needs DESCRIBE on the cluster).
"""

import msgspec

from exactlog.broker.handling.authorized_operations import NOT_ASKED, cluster_authorized_operations
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.describe_cluster import (
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)

BROKERS, CONTROLLERS = 1, 2


def handle(request: DescribeClusterRequest, context: RequestContext) -> DescribeClusterResponse:
    broker = context.broker
    if request.endpoint_type != BROKERS:
        is_known = request.endpoint_type == CONTROLLERS
        return DescribeClusterResponse(
            error_code=ErrorCode.MISMATCHED_ENDPOINT_TYPE if is_known else ErrorCode.UNSUPPORTED_ENDPOINT_TYPE,
            error_message="This node is a broker and supports only endpoint type 1.",
        )
    status = b""
    if request.include_status and broker.cluster is not None:
        if not context.allows(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
            return DescribeClusterResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        status = msgspec.json.encode(broker.cluster.status())
    view = context.view()
    return DescribeClusterResponse(
        status=status,
        cluster_id=broker.cluster_id,
        controller_id=broker.node_id,
        brokers=tuple(
            DescribeClusterBroker(broker_id=node_id, host=address.host, port=address.port, rack=view.racks.get(node_id))
            for node_id, address in view.brokers.items()
        ),
        cluster_authorized_operations=(
            cluster_authorized_operations(context) if request.include_cluster_authorized_operations else NOT_ASKED
        ),
    )
