"""CreateAcls (key 30), versions 0 to 3.

Stores the valid ACLs of the request together. They are durable and in force when it responds. An ACL that exists
already is not an error. It needs ALTER on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED, SECURITY_DISABLED (acl.enabled is false), INVALID_REQUEST, POLICY_VIOLATION (too
many ACLs), KAFKA_STORAGE_ERROR.
"""

import logging

from msgspec.structs import astuple

from exactlog.broker.handling.security_requests import require_acls
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from exactlog.core.security.acl_warnings import acl_warnings
from exactlog.core.security.acls import Acl
from exactlog.core.security.security_state_format import SecurityState

_logger = logging.getLogger(__name__)


async def handle(request: CreateAclsRequest, context: RequestContext) -> CreateAclsResponse:
    def create(state: SecurityState) -> tuple[SecurityState, tuple[AclCreationResult, ...]]:
        acls = [Acl(*astuple(creation)) for creation in request.creations]
        faults = [acl.fault() for acl in acls]
        results = tuple(
            AclCreationResult(error_code=ErrorCode.INVALID_REQUEST, error_message=fault)
            if fault
            else AclCreationResult()
            for fault in faults
        )
        valid = [acl for acl, fault in zip(acls, faults, strict=True) if fault is None]
        if warnings := acl_warnings(valid):
            _logger.warning("check the ACLs that %r adds: %r", context.principal, "; ".join(warnings)[:2_000])
        return state.with_acls(valid), results

    try:
        require_acls(context, Operation.ALTER)
        return CreateAclsResponse(results=await context.broker.access.change(create))
    except KafkaError as error:
        failure = AclCreationResult(error_code=error.error_code, error_message=str(error))
        return CreateAclsResponse(results=(failure,) * len(request.creations))
