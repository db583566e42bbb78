"""DescribeAcls (key 29), versions 0 to 3.

Lists the ACLs that match a filter, grouped by resource pattern. It needs DESCRIBE on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED, SECURITY_DISABLED (acl.enabled is false), INVALID_REQUEST.
"""

from itertools import groupby

from exactlog.broker.handling.security_requests import filter_of, require_acls
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)


def handle(request: DescribeAclsRequest, context: RequestContext) -> DescribeAclsResponse:
    wanted = filter_of(request)
    try:
        require_acls(context, Operation.DESCRIBE)
        if fault := wanted.fault():
            raise KafkaError(ErrorCode.INVALID_REQUEST, fault)
    except KafkaError as error:
        return DescribeAclsResponse(error_code=error.error_code, error_message=str(error))
    found = sorted(filter(wanted.matches, context.broker.access.state.acls))
    resources = []
    for (kind, name, pattern), acls in groupby(
        found, lambda acl: (acl.resource_type, acl.resource_name, acl.pattern_type)
    ):
        entries = tuple(
            AclDescription(
                principal=acl.principal, host=acl.host, operation=acl.operation, permission_type=acl.permission_type
            )
            for acl in acls
        )
        resources.append(
            DescribeAclsResource(resource_type=kind, resource_name=name, pattern_type=pattern, acls=entries)
        )
    return DescribeAclsResponse(resources=tuple(resources))
