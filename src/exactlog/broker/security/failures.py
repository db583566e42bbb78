"""Logs failed authentications and denied operations, at a limited rate for each client."""

import logging

from exactlog.core.model.authorization import Operation, Requester, ResourceType
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)
_failures = RateLimitedLog(_logger, logging.WARNING)
_denials = RateLimitedLog(_logger, logging.INFO)


def log_denial(requester: Requester, operation: Operation, resource_type: ResourceType, name: str) -> None:
    """Log a denial at level INFO, because filtering a listing causes denials too."""
    if _logger.isEnabledFor(logging.INFO):
        who, what = f"{requester.principal!r} from {requester.host}", f"{resource_type.name} {name[:300]!r}"
        _denials.log((who, operation, resource_type), f"denied {operation.name} on {what} to {who}")


def log_failure(host: str, via: str, reason: str, user: str | None = None) -> None:
    """Log a failure. Pass only a user that exists, because any other name may be a password in the wrong field."""
    of_user = "" if user is None else f" of user {user!r}"
    _failures.log((host, via, user), f"authentication{of_user} from {host} failed on {via}: {reason}")
