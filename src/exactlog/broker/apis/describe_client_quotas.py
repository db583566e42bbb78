"""DescribeClientQuotas (key 48), versions 0 to 1.

Returns no entries for any filter, because no quota can be set. Tools such as `kafka-configs.sh` send it before they
describe users. It needs DESCRIBE_CONFIGS on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED.
"""

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.describe_client_quotas import (
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
)


def handle(_: DescribeClientQuotasRequest, context: RequestContext) -> DescribeClientQuotasResponse:
    try:
        require_on_cluster(context, Operation.DESCRIBE_CONFIGS)
    except KafkaError as error:
        return DescribeClientQuotasResponse(error_code=error.error_code, error_message=str(error), entries=None)
    return DescribeClientQuotasResponse()
