"""Maps error codes to those that older API versions understand."""

from exactlog.core.model.error_code import ErrorCode


def error_for_version(version: int, error_code: ErrorCode, *, fenced_since: int) -> ErrorCode:
    """Replace PRODUCER_FENCED with INVALID_PRODUCER_EPOCH in versions that predate it (KIP-588)."""
    if error_code is ErrorCode.PRODUCER_FENCED and version < fenced_since:
        return ErrorCode.INVALID_PRODUCER_EPOCH
    return error_code
