"""FindCoordinator (key 10), versions 0 to 6.

Returns the coordinator of a group (type 0) or a transactional id (type 1), which is always this broker. From version 4,
a request has several keys, each with its own error code.

Errors: GROUP_AUTHORIZATION_FAILED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED, INVALID_REQUEST (empty transactional id,
unknown key type), COORDINATOR_NOT_AVAILABLE (transactions are disabled, or the internal topic cannot be created).

Not done: type 2, which only Kafka's brokers request.
"""

from collections.abc import Coroutine

from exactlog.broker.coordinator.groups import GroupCoordinator
from exactlog.broker.coordinator.transactions import TransactionCoordinator
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from exactlog.core.security.needs import Need

SEVERAL_KEYS_SINCE = 4
GROUP, TRANSACTION = 0, 1
_QUOTED_KEY_LENGTH_MAX = 1_000  # keeps a message within the 32,767 bytes of a protocol string


def handle(
    request: FindCoordinatorRequest, context: RequestContext
) -> FindCoordinatorResponse | Coroutine[None, None, FindCoordinatorResponse]:
    """Respond with this broker. The first request waits until the coordinator's internal topic is created."""
    shards = _shards(request.key_type, context)
    keys = request.coordinator_keys if context.api_version >= SEVERAL_KEYS_SINCE else (request.key,)
    is_missing = shards is not None and shards.partition_of("") is None
    if (
        is_missing
        and shards is not None
        and any(_authorization_error(key, request.key_type, context) is None for key in keys)
    ):
        return _create_topic_and_respond(shards, request, context)
    return _respond(request, context)


def _shards(key_type: int, context: RequestContext) -> GroupCoordinator | TransactionCoordinator | None:
    if key_type == GROUP:
        return context.broker.groups
    is_transaction = key_type == TRANSACTION and context.broker.transactions.is_enabled
    return context.broker.transactions if is_transaction else None


async def _create_topic_and_respond(
    shards: GroupCoordinator | TransactionCoordinator, request: FindCoordinatorRequest, context: RequestContext
) -> FindCoordinatorResponse:
    try:
        await shards.ensure_topic()
    except KafkaError as error:
        log_rejection("FindCoordinator", ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error))
        return _reject_all(request, context, error)
    return _respond(request, context)


def _reject_all(request: FindCoordinatorRequest, context: RequestContext, error: KafkaError) -> FindCoordinatorResponse:
    code = ErrorCode.COORDINATOR_NOT_AVAILABLE
    if context.api_version >= SEVERAL_KEYS_SINCE:
        return FindCoordinatorResponse(
            coordinators=tuple(_rejected(key, str(error), code) for key in request.coordinator_keys)
        )
    return FindCoordinatorResponse(error_code=code, error_message=str(error), node_id=-1, host="", port=-1)


def _respond(request: FindCoordinatorRequest, context: RequestContext) -> FindCoordinatorResponse:
    if context.api_version >= SEVERAL_KEYS_SINCE:
        return FindCoordinatorResponse(
            coordinators=tuple(_find(key, request.key_type, context) for key in request.coordinator_keys)
        )
    found = _find(request.key, request.key_type, context)
    return FindCoordinatorResponse(
        error_code=found.error_code,
        error_message=found.error_message,
        node_id=found.node_id,
        host=found.host,
        port=found.port,
    )


def _find(key: str, key_type: int, context: RequestContext) -> Coordinator:
    denied = _authorization_error(key, key_type, context)
    if denied is not None:
        return _rejected(key, _explain_denial(key, key_type), denied)
    if key_type not in (GROUP, TRANSACTION):
        return _rejected(key, f"Coordinator type {key_type} is not supported.")
    if key_type == TRANSACTION and not context.broker.transactions.is_enabled:
        return _rejected(
            key,
            "Transactions are disabled on this broker (transactions.enabled=false).",
            ErrorCode.COORDINATOR_NOT_AVAILABLE,
        )
    if not key and key_type == TRANSACTION and context.api_version < SEVERAL_KEYS_SINCE:  # as in Kafka
        return _rejected(key, "The transactional id is empty.")
    address, shards = context.advertised(), _shards(key_type, context)
    return Coordinator(
        key=key,
        node_id=context.broker.node_id,
        host=address.host,
        port=address.port,
        error_message="" if context.api_version >= SEVERAL_KEYS_SINCE else "NONE",  # Kafka's exact values
        write_error=(shards and shards.write_error(key)) or "",
    )


def _authorization_error(key: str, key_type: int, context: RequestContext) -> ErrorCode | None:
    if key_type == GROUP and not context.allows(Operation.DESCRIBE, ResourceType.GROUP, key):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    if key_type == TRANSACTION and not context.allows(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, key):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    return None


def _explain_denial(key: str, key_type: int) -> str:
    if len(key) > _QUOTED_KEY_LENGTH_MAX:
        return "The user needs describe on this key."
    resource_type = ResourceType.GROUP if key_type == GROUP else ResourceType.TRANSACTIONAL_ID
    need = Need(Operation.DESCRIBE, resource_type, key)
    return f"The user needs {need}. {need.hint()}"


def _rejected(key: str, reason: str, error_code: ErrorCode = ErrorCode.INVALID_REQUEST) -> Coordinator:
    return Coordinator(key=key, node_id=-1, host="", port=-1, error_code=error_code, error_message=reason)
