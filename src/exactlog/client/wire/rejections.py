"""Converts error codes in responses to exceptions."""

from collections.abc import Sequence
from typing import Final

from exactlog.core.model.authorization import ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, KafkaError
from exactlog.core.security.needs import Need

_CAUSES: Final = {
    ErrorCode.NOT_ENOUGH_REPLICAS: "fewer replicas are in sync than min.insync.replicas requires",
    ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND: "too few replicas were in sync after the leader had appended",
    ErrorCode.KAFKA_STORAGE_ERROR: (
        "the broker cannot use its files, as on a full disk, which a retention prevents; its log has the reason"
    ),
    ErrorCode.CONCURRENT_TRANSACTIONS: "the coordinator is still completing a transaction of this id",
    ErrorCode.COORDINATOR_LOAD_IN_PROGRESS: "the coordinator is still loading its state",
    ErrorCode.UNSTABLE_OFFSET_COMMIT: "an open transaction has a pending offset commit for the group",
    ErrorCode.INVALID_TRANSACTION_TIMEOUT: "the timeout must be from 1 ms to the broker's transaction.max.timeout.ms",
    ErrorCode.INVALID_PRODUCER_ID_MAPPING: "the transactional id has expired, or has another producer id now",
}
"""Explanations for codes whose responses often have no error message."""
_DENIALS: Final = {
    ResourceType.TOPIC: ErrorCode.TOPIC_AUTHORIZATION_FAILED,
    ResourceType.GROUP: ErrorCode.GROUP_AUTHORIZATION_FAILED,
    ResourceType.CLUSTER: ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
    ResourceType.TRANSACTIONAL_ID: ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
}


def as_error_code(number: int) -> ErrorCode:
    """Return the code for a number. An unknown number is UNKNOWN_SERVER_ERROR, as in Kafka's clients."""
    try:
        return ErrorCode(number)
    except ValueError:
        return ErrorCode.UNKNOWN_SERVER_ERROR


def rejection(
    number: int, what: str, detail: str | None = None, *, hint: str = "", needs: Sequence[Need] = ()
) -> KafkaError:
    """Return the exception for an error code.

    Args:
        number: the nonzero code in the response.
        what: the operation, such as "create topic orders".
        detail: the broker's error message, if any.
        hint: what the user should do.
        needs: the permissions that the request needs. After a denial, the error names the missing one.
    """
    code = as_error_code(number)
    detail = detail or _CAUSES.get(code)
    if missing := next((need for need in needs if _DENIALS[need.resource_type] is code), None):
        return denial(what, missing)
    name = code.name if code == number else f"error {number}, which this client does not know"
    return KafkaError(code, f"{what}: {name}" + (f" ({detail})" if detail else ""), hint=hint)


def denial(what: str, missing: Need) -> KafkaError:
    """Return the exception for an operation that failed for lack of a permission."""
    code = _DENIALS[missing.resource_type]
    return KafkaError(code, f"{what}: {code.name} (the user needs {missing})", hint=missing.hint())


def check(number: int, what: str, detail: str | None = None, *, needs: Sequence[Need] = ()) -> None:
    """Raise `KafkaError` if the code is not 0."""
    if number:
        raise rejection(number, what, detail, needs=needs)


def single_result[Result](results: Sequence[Result], what: str) -> Result:
    """Return the result of a request for one item. Raise `DecodeError` if there is not exactly one."""
    if len(results) != 1:
        raise DecodeError(f"{what}: the broker returned {len(results)} results instead of one")
    return results[0]
