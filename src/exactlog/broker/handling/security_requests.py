"""Checks that the APIs for users and ACLs share."""

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.delete_acls import DeleteAclsFilter
from exactlog.core.protocol.messages.describe_acls import DescribeAclsRequest
from exactlog.core.security.acls import AclFilter


def require_on_cluster(context: RequestContext, operation: Operation) -> None:
    """Raise CLUSTER_AUTHORIZATION_FAILED unless the client may perform the operation on the cluster."""
    if not context.allows(operation, ResourceType.CLUSTER, CLUSTER_NAME):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED, f"{operation.name} on the cluster is not allowed.")


def require_acls(context: RequestContext, operation: Operation) -> None:
    """Check the permission on the cluster, then raise SECURITY_DISABLED unless ACLs are enabled."""
    require_on_cluster(context, operation)
    if not context.broker.config.acl_enabled:
        raise KafkaError(ErrorCode.SECURITY_DISABLED, "ACLs are disabled. Start the broker with acl.enabled=true.")


def filter_of(given: DescribeAclsRequest | DeleteAclsFilter) -> AclFilter:
    return AclFilter(
        given.resource_type_filter,
        given.resource_name_filter,
        given.pattern_type_filter,
        given.principal_filter,
        given.host_filter,
        given.operation,
        given.permission_type,
    )
