"""Converts errors to RFC 9457 problem documents. The codes are those of the command line."""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, OffsetOutOfRangeError, VersionExpiredError, VersionUnknownError
from exactlog.http.models import Problem

MEDIA_TYPE: Final = "application/problem+json"
RETRY_AFTER_S: Final = 1

_STATUS_BY_CODE: Final = {
    "usage": 400,
    "not-encodable": 400,
    "not-found": 404,
    "version-unknown": 404,
    "offset-out-of-range": 410,
    "version-expired": 410,
    "damage": 500,
    "malformed": 500,
    "outcome-unknown": 504,
}
_STATUS_BY_KAFKA_ERROR: Final = {
    ErrorCode.INVALID_CONFIG: 400,
    ErrorCode.INVALID_GROUP_ID: 400,
    ErrorCode.INVALID_PARTITIONS: 400,
    ErrorCode.INVALID_RECORD: 400,
    ErrorCode.INVALID_REQUEST: 400,
    ErrorCode.INVALID_TIMESTAMP: 400,
    ErrorCode.INVALID_TOPIC_EXCEPTION: 400,
    ErrorCode.CLUSTER_AUTHORIZATION_FAILED: 403,
    ErrorCode.GROUP_AUTHORIZATION_FAILED: 403,
    ErrorCode.POLICY_VIOLATION: 403,
    ErrorCode.TOPIC_AUTHORIZATION_FAILED: 403,
    ErrorCode.TOPIC_DELETION_DISABLED: 403,
    ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: 403,
    ErrorCode.UNKNOWN_TOPIC_ID: 404,
    ErrorCode.UNKNOWN_TOPIC_OR_PARTITION: 404,
    ErrorCode.INVALID_PRODUCER_EPOCH: 409,
    ErrorCode.INVALID_PRODUCER_ID_MAPPING: 409,
    ErrorCode.INVALID_TXN_STATE: 409,
    ErrorCode.NON_EMPTY_GROUP: 409,
    ErrorCode.PRODUCER_FENCED: 409,
    ErrorCode.TOPIC_ALREADY_EXISTS: 409,
    ErrorCode.TRANSACTION_ABORTABLE: 409,
    ErrorCode.MESSAGE_TOO_LARGE: 413,
    ErrorCode.RECORD_LIST_TOO_LARGE: 413,
}


class ProblemError(ExactlogError):
    """An error whose problem document is already decided. `members` are optional fields of `Problem`."""

    def __init__(
        self,
        status: int,
        code: str,
        detail: str,
        *,
        hint: str = "",
        retryable: bool = False,
        headers: Mapping[str, str] | None = None,
        **members: Any,  # noqa: ANN401  passed on to `Problem`
    ) -> None:
        super().__init__(detail, hint=hint)
        self.retryable = retryable
        self.headers = headers or {}
        self.problem = Problem(
            type=f"urn:exactlog:problem:{code}",
            title=HTTPStatus(status).phrase,
            status=status,
            detail=detail,
            code=code,
            retryable=retryable,
            hint=hint,
            **members,
        )


def invalid(detail: str, hint: str = "") -> ProblemError:
    """Return the error for an invalid request."""
    return ProblemError(400, "usage", detail, hint=hint)


def unavailable(detail: str, hint: str = "Retry after a short delay.") -> ProblemError:
    """Return the error for a request that had no effect and may succeed later."""
    return ProblemError(503, "unavailable", detail, hint=hint, retryable=True)


def outcome_unknown(cause: object, *, has_key: bool) -> ProblemError:
    """Return the error for a write that may have been committed. A retry is safe only with an idempotency key."""
    hint = (
        "Send the same request with the same idempotency key. It is applied at most once."
        if has_key
        else "Read the partitions before you send the request again, or use an Idempotency-Key."
    )
    detail = f"the outcome is unknown, so the write may or may not be committed: {cause}"
    return ProblemError(504, "outcome-unknown", detail, hint=hint, retryable=has_key)


def as_problem(error: ExactlogError | OSError) -> ProblemError:
    """Choose the status and members for any expected error."""
    if isinstance(error, ProblemError):
        return error
    if isinstance(error, OSError):
        return unavailable(f"the broker cannot read its data directory: {error}", "Check the broker's disk.")
    status = _STATUS_BY_CODE.get(error.code)
    if status is None and error.kafka_error is not None:
        status = _STATUS_BY_KAFKA_ERROR.get(error.kafka_error)
    if status is None:
        status = 503 if error.retryable else 500
    members: dict[str, Any] = {"kafka_error": None if error.kafka_error is None else int(error.kafka_error)}
    if isinstance(error, OffsetOutOfRangeError):
        members["oldest_offset"] = error.oldest
        if not error.hint and error.oldest_version is None:
            error.hint = f"To skip the deleted records, read from offset {error.oldest}."
        if error.oldest_version is not None:
            members["oldest_version"] = error.oldest_version
    elif isinstance(error, VersionExpiredError):
        members["oldest_version"] = error.oldest
    elif isinstance(error, VersionUnknownError):
        members["current_version"] = error.newest
    code = (
        {403: "not-allowed", 404: "not-found", 503: "unavailable"}.get(status) if error.code == "kafka-error" else None
    )
    return ProblemError(status, code or error.code, str(error), hint=error.hint, retryable=status == 503, **members)
