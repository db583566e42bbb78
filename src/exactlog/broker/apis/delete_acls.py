"""DeleteAcls (key 31), versions 0 to 3.

Deletes the ACLs that match any filter, and lists them. The change is durable and in force when it responds. It needs
ALTER on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED, SECURITY_DISABLED (acl.enabled is false), INVALID_REQUEST, KAFKA_STORAGE_ERROR.
"""

from msgspec.structs import asdict, replace

from exactlog.broker.handling.security_requests import filter_of, require_acls
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.delete_acls import (
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from exactlog.core.security.acls import Acl
from exactlog.core.security.security_state_format import ACLS_MAX, SecurityState


async def handle(request: DeleteAclsRequest, context: RequestContext) -> DeleteAclsResponse:
    def delete(state: SecurityState) -> tuple[SecurityState, tuple[DeleteAclsFilterResult, ...]]:
        deleted: list[Acl] = []
        results = []
        for wanted in map(filter_of, request.filters):  # as in Kafka, overlapping filters each list an ACL
            if fault := wanted.fault():
                results.append(DeleteAclsFilterResult(error_code=ErrorCode.INVALID_REQUEST, error_message=fault))
                continue
            matching = list(filter(wanted.matches, state.acls))
            deleted += matching
            if len(deleted) > ACLS_MAX:
                raise KafkaError(ErrorCode.INVALID_REQUEST, f"The filters have more than {ACLS_MAX} matches in all.")
            listed = tuple(DeleteAclsMatchingAcl(**asdict(acl)) for acl in matching)
            results.append(DeleteAclsFilterResult(matching_acls=listed))
        gone = set(deleted)
        return replace(state, acls=tuple(acl for acl in state.acls if acl not in gone)), tuple(results)

    try:
        require_acls(context, Operation.ALTER)
        return DeleteAclsResponse(filter_results=await context.broker.access.change(delete))
    except KafkaError as error:
        failure = DeleteAclsFilterResult(error_code=error.error_code, error_message=str(error))
        return DeleteAclsResponse(filter_results=(failure,) * len(request.filters))
