"""Notifies a coordinator's waiters, so that an exception from one does not affect the others."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from exactlog.core.model.decisions import Decision, PendingResponse, Waiter
from exactlog.core.model.error_code import ErrorCode

_logger = logging.getLogger(__name__)

NOTIFY_FAILED: Final = "a callback that was waiting for a coordinator raised an unexpected error"


def send_responses(responses: Iterable[PendingResponse], *, request_waiter: Waiter | None = None) -> None:
    """Give each waiter its result. Re-raise an exception from `request_waiter` at the end, and log the others."""
    own_error: Exception | None = None
    for response in responses:
        try:
            response.waiter.respond(response.outcome)
        except Exception as error:
            if response.waiter is request_waiter:
                own_error = error
            else:
                _logger.exception(NOTIFY_FAILED)
    if own_error is not None:
        raise own_error


def waiters_of(decision: Decision) -> list[Waiter]:
    """Return every waiter that a decision answers."""
    return [response.waiter for response in (*decision.responses, *decision.immediate_responses)]


def fail_waiters(waiters: Iterable[Waiter], error_code: ErrorCode = ErrorCode.NOT_COORDINATOR) -> None:
    """Fail each distinct waiter once."""
    for waiter in dict.fromkeys(waiters):
        try:
            waiter.fail(error_code)
        except Exception:
            _logger.exception(NOTIFY_FAILED)


def notify_all(callbacks: Iterable[Callable[[ErrorCode], None]], error_code: ErrorCode) -> None:
    """Call each callback with the error code."""
    for callback in callbacks:
        try:
            callback(error_code)
        except Exception:
            _logger.exception(NOTIFY_FAILED)
