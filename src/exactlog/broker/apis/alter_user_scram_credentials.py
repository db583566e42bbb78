"""AlterUserScramCredentials (key 51), version 0.

Sets or deletes one credential per user. The changes are durable and in force when it responds. A user exists while it
has a credential. It needs ALTER on the cluster.

Errors: CLUSTER_AUTHORIZATION_FAILED, DUPLICATE_RESOURCE (two changes of one user), UNSUPPORTED_SASL_MECHANISM,
UNACCEPTABLE_CREDENTIAL, RESOURCE_NOT_FOUND, POLICY_VIOLATION (too many users), KAFKA_STORAGE_ERROR.
"""

from collections import defaultdict
from typing import Final

from exactlog.broker.handling.security_requests import require_on_cluster
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from exactlog.core.security.credentials import (
    ITERATIONS_MAX,
    ITERATIONS_MIN,
    Credential,
    ScramMechanism,
    credential_of,
    user_name_fault,
)
from exactlog.core.security.security_state_format import SecurityState

_SALT_BYTES_MAX: Final = 1_024
_Alteration = ScramCredentialDeletion | ScramCredentialUpsertion


async def handle(
    request: AlterUserScramCredentialsRequest, context: RequestContext
) -> AlterUserScramCredentialsResponse:
    by_user: defaultdict[str, list[_Alteration]] = defaultdict(list)
    alterations: tuple[_Alteration, ...] = (*request.deletions, *request.upsertions)
    for alteration in alterations:
        by_user[alteration.name].append(alteration)

    def alter(state: SecurityState) -> tuple[SecurityState, list[AlterUserScramCredentialsResult]]:
        changes, results = [], []
        for user, of_user in by_user.items():
            try:
                changes.append(_change(state, of_user))
                results.append(AlterUserScramCredentialsResult(user=user, error_message=None))
            except KafkaError as error:
                results.append(_failure(user, error))
        return state.with_credentials(changes), results

    try:
        require_on_cluster(context, Operation.ALTER)
        results = await context.broker.access.change(alter)
    except KafkaError as error:
        results = [_failure(user, error) for user in by_user]
    return AlterUserScramCredentialsResponse(results=tuple(results))


def _change(state: SecurityState, alterations: list[_Alteration]) -> tuple[str, ScramMechanism, Credential | None]:
    if len(alterations) > 1:
        raise KafkaError(ErrorCode.DUPLICATE_RESOURCE, "A request can change each user only once.")
    (given,) = alterations
    if fault := user_name_fault(given.name):
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, fault)
    if given.mechanism not in tuple(ScramMechanism):
        raise KafkaError(ErrorCode.UNSUPPORTED_SASL_MECHANISM, f"There is no SCRAM mechanism {given.mechanism}.")
    mechanism = ScramMechanism(given.mechanism)
    if isinstance(given, ScramCredentialDeletion):
        if state.credential(given.name, mechanism) is None:
            raise KafkaError(ErrorCode.RESOURCE_NOT_FOUND, f"The user has no {mechanism.sasl_name} credential.")
        return given.name, mechanism, None
    if not ITERATIONS_MIN <= given.iterations <= ITERATIONS_MAX:
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, f"Use {ITERATIONS_MIN} to {ITERATIONS_MAX} iterations.")
    if not given.salted_password or not 1 <= len(given.salt) <= _SALT_BYTES_MAX:
        reason = f"A credential needs a salted password and a salt of 1 to {_SALT_BYTES_MAX} bytes."
        raise KafkaError(ErrorCode.UNACCEPTABLE_CREDENTIAL, reason)
    return given.name, mechanism, credential_of(mechanism, given.salted_password, given.salt, given.iterations)


def _failure(user: str, error: KafkaError) -> AlterUserScramCredentialsResult:
    return AlterUserScramCredentialsResult(user=user, error_code=error.error_code, error_message=str(error))
