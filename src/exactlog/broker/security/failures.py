"""Logs failed authentications, at a limited rate for each client."""

import logging

from exactlog.storage.rate_limited_log import RateLimitedLog

_failures = RateLimitedLog(logging.getLogger(__name__), logging.WARNING)


def log_failure(host: str, via: str, reason: str, user: str | None = None) -> None:
    """Log a failure. Pass only a user that exists, because any other name may be a password in the wrong field."""
    of_user = "" if user is None else f" of user {user!r}"
    _failures.log((host, via, user), f"authentication{of_user} from {host} failed on {via}: {reason}")
