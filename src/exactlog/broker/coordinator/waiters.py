"""Notifies a coordinator's waiters, so that an exception from one does not affect the others."""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from exactlog.core.model.decisions import Answer, Decision, Waiter
from exactlog.core.model.error_code import ErrorCode

_logger = logging.getLogger(__name__)

NOTIFY_FAILED: Final = "a callback that was waiting for a coordinator raised an unexpected error"


def send_answers(answers: Iterable[Answer], *, request_waiter: Waiter | None = None) -> None:
    """Give each waiter its result. Re-raise an exception from `request_waiter` at the end, and log the others."""
    own_error: Exception | None = None
    for answer in answers:
        try:
            answer.waiter.answer(answer.outcome)
        except Exception as error:
            if answer.waiter is request_waiter:
                own_error = error
            else:
                _logger.exception(NOTIFY_FAILED)
    if own_error is not None:
        raise own_error


def waiters_of(decision: Decision) -> list[Waiter]:
    """Return every waiter that a decision answers."""
    return [answer.waiter for answer in (*decision.answers, *decision.immediate_answers)]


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
