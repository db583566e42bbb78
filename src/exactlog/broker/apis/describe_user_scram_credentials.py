"""DescribeUserScramCredentials (key 50), version 0.

Lists users with their mechanisms and iteration counts, but no salts or keys. It needs DESCRIBE on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED, RESOURCE_NOT_FOUND, DUPLICATE_RESOURCE.
"""

from collections import Counter

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)


def handle(
    request: DescribeUserScramCredentialsRequest, context: RequestContext
) -> DescribeUserScramCredentialsResponse:
    names = Counter(user.name for user in request.users or ())
    try:
        require_on_cluster(context, Operation.DESCRIBE)
    except KafkaError as error:
        failures = tuple(_failure(name, error.error_code, str(error)) for name in names)
        return DescribeUserScramCredentialsResponse(
            error_code=error.error_code, error_message=str(error), results=failures
        )
    users = context.broker.access.state.users
    results = []
    for name in names or sorted(users):
        if names[name] > 1:
            results.append(_failure(name, ErrorCode.DUPLICATE_RESOURCE, "The request names this user twice."))
        elif name not in users:
            results.append(_failure(name, ErrorCode.RESOURCE_NOT_FOUND, "The user does not exist."))
        else:
            infos = tuple(CredentialInfo(mechanism=each.mechanism, iterations=each.iterations) for each in users[name])
            results.append(DescribeUserScramCredentialsResult(user=name, credential_infos=infos))
    return DescribeUserScramCredentialsResponse(results=tuple(results))


def _failure(user: str, error_code: ErrorCode, message: str) -> DescribeUserScramCredentialsResult:
    return DescribeUserScramCredentialsResult(user=user, error_code=error_code, error_message=message)
