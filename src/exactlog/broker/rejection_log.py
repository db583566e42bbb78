"""Logs why the broker rejected a request because of one of its own limits or a disk error.

Most responses have no error message field, and most clients drop the message anyway, so this log is often the only
place where an operator can find the cause. It is rate-limited, because clients retry.
"""

import logging

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.storage.rate_limited_log import RateLimitedLog

_rejections = RateLimitedLog(logging.getLogger(__name__), logging.WARNING)


def log_rejection(action: str, outcome: ErrorCode | str, reason: str) -> None:
    """Log a rejection, at most once per interval for each action and outcome.

    Args:
        action: a fixed name for the rejected operation, such as `JoinGroup`.
        outcome: the error code in the response, or a fixed description of what happened instead.
        reason: the affected resource and the cause.
    """
    result = outcome.name if isinstance(outcome, ErrorCode) else outcome
    _rejections.log((action, result), f"rejected {action} ({result}): {reason}")


def logged_error(action: str, error_code: ErrorCode, reason: str) -> KafkaError:
    """Log a rejection, and return an error that carries the same reason to the client."""
    log_rejection(action, error_code, reason)
    return KafkaError(error_code, reason)
