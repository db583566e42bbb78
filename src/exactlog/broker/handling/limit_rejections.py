"""Logs the limits behind coordinator errors that several APIs share."""

from collections.abc import Collection

from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.error_code import ErrorCode


def log_oversized_metadata(api: str, group_id: str, errors: Collection[ErrorCode], context: RequestContext) -> None:
    """Log if any offset of a commit exceeded `offset.metadata.max.bytes`."""
    if ErrorCode.OFFSET_METADATA_TOO_LARGE in errors:
        limit = context.broker.config.offset_metadata_max_bytes
        reason = f"group {group_id!r}: an offset's metadata exceeds offset.metadata.max.bytes ({limit})"
        log_rejection(api, ErrorCode.OFFSET_METADATA_TOO_LARGE, reason)


def log_transaction_rejection(
    api: str,
    transactional_id: str,
    error: ErrorCode,
    context: RequestContext,
    *,
    may_add: bool = True,
    partition_count: int = 1,
) -> None:
    """Log if the transaction coordinator just returned `error` because of a limit or a disk error."""
    if error is ErrorCode.NONE:
        return
    reason = context.broker.transactions.explain_rejection(
        transactional_id, error, may_add=may_add, partition_count=partition_count
    )
    if reason is not None:
        log_rejection(api, error, f"transactional id {transactional_id!r}: {reason}")
