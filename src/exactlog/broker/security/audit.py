"""The audit log: one JSON line for each login, failed login, denial and administrative change.

A line is appended before the client gets its response, so killing the broker does not lose it. The file is opened for
each line, so it can be rotated by renaming it.

Clients control how often they log in and fail, so such events are limited. Within one window, only the first of equal
events is written immediately, and its repetitions follow as one line with a `count` when the window ends.
"""

import asyncio
import json
import logging
import os
from collections import Counter as Tally
from collections.abc import Hashable, Mapping
from datetime import UTC, datetime
from typing import Final

from exactlog.core.model.authorization import Requester, ResourceType
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.metrics import Registry
from exactlog.core.security.needs import Need, spelled
from exactlog.storage.rate_limited_log import RateLimitedLog

Fields = Mapping[str, object]

HTTP: Final = "HTTP"
"""Stands for HTTP where a listener's name is expected."""
WINDOW_S: Final = 60
VARIANTS_MAX: Final = 50
"""The number of different events of one kind and client that are written in full in one window."""
_TEXT_LENGTH_MAX: Final = 300

_logger = logging.getLogger(__name__)


class AuditLog:
    """Reports security events to the audit file, the metrics and the broker's log. Use it on the event loop.

    Attributes:
        is_on: whether there is an audit file.

    Raises:
        ConfigError: the file cannot be written.
    """

    def __init__(self, path: str, metrics: Registry) -> None:
        self.is_on = bool(path)
        self._path = path
        self._warnings = RateLimitedLog(_logger, logging.WARNING)
        self._notes = RateLimitedLog(_logger, logging.INFO)
        self._repetitions: dict[str, int] = {}  # by the event's JSON
        self._variants: Tally[Hashable] = Tally()
        self._window: asyncio.TimerHandle | None = None
        self.count_in(metrics)
        if path:
            try:
                self._append(b"")
            except OSError as error:
                hint = "Name a file in an existing directory that the broker may write to."
                raise ConfigError(f"cannot write audit.log.file {path}: {error.strerror}", hint=hint) from error

    def count_in(self, metrics: Registry) -> None:
        """Use this registry from now on."""
        self._failed_logins = metrics.counter("exactlog_failed_logins_total", "Failed logins and TLS handshakes.")
        self._denials = metrics.counter("exactlog_denials_total", "Operations that the authorizer denied.")
        self._lost = metrics.counter("exactlog_audit_lines_lost_total", "Audit lines that could not be written.")

    def login(self, principal: str, host: str, listener: str, mechanism: str, **details: str) -> None:
        """Report a successful authentication."""
        if self.is_on:
            client = _client("login", principal, host, listener)
            self._write_limited(client, {"mechanism": mechanism, **details})

    def failed_login(self, host: str, listener: str, reason: str, user: str | None = None, **details: str) -> None:
        """Report a failure. Pass only a user that exists, because any other name may be a misplaced password."""
        self._failed_logins.inc()
        of_user = "" if user is None else f" of user {user!r}"
        via = HTTP if listener == HTTP else f"listener {listener}"
        self._warnings.log((host, via, user), f"authentication{of_user} from {host} failed on {via}: {reason}")
        if self.is_on:
            client = _client("login-failed", user and f"User:{user}", host, listener)
            self._write_limited(client, {"reason": reason, **details})

    def denial(self, requester: Requester, listener: str, need: Need) -> None:
        """Report that a request fails because the authorizer denied an operation."""
        self._denials.inc()
        operation, kind, name = need.operation, need.resource_type, need.name[:_TEXT_LENGTH_MAX]
        if _logger.isEnabledFor(logging.INFO):
            who = f"{requester.principal!r} from {requester.host}"
            self._notes.log((who, operation, kind), f"denied {operation.name} on {kind.name} {name!r} to {who}")
        if self.is_on:
            client = _client("denied", requester.principal, requester.host, listener)
            self._write_limited(client, {"operation": spelled(operation), **resource(kind, name)})

    def change(self, requester: Requester, listener: str, details: Fields, *, may_flood: bool = False) -> None:
        """Report an administrative change. With `may_flood`, it is limited as logins are, for each resource."""
        if self.is_on:
            client = _client("change", requester.principal, requester.host, listener)
            if may_flood:
                named = {key: details[key] for key in ("action", "resource_type", "resource", "result")}
                self._write_limited({**client, **named}, details)
            else:
                self._write({**client, **details})

    def end_window(self) -> None:
        """Write the counts of repeated events. Call this when the broker stops."""
        if self._window is not None:
            self._window.cancel()
            self._window = None
        for event, count in self._repetitions.items():
            if count:
                self._write({**json.loads(event), "count": count})
        self._repetitions.clear()
        self._variants.clear()

    def _write_limited(self, client: Fields, details: Fields) -> None:
        if self._window is None:
            self._window = asyncio.get_running_loop().call_later(WINDOW_S, self.end_window)
        fields, kind = {**client, **details}, tuple(client.values())
        event = json.dumps(fields)
        if event in self._repetitions:
            self._repetitions[event] += 1
        elif self._variants[kind] < VARIANTS_MAX:
            self._variants[kind] += 1
            self._repetitions[event] = 0
            self._write(fields)
        else:
            event = json.dumps(client)
            self._repetitions[event] = self._repetitions.get(event, 0) + 1

    def _write(self, fields: Fields) -> None:
        time = datetime.now(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
        line = json.dumps({"time": time, **fields}, separators=(",", ":"))  # ASCII, so safe to print in a terminal
        try:
            self._append(line.encode() + b"\n")
        except OSError as error:
            self._lost.inc()
            self._warnings.log(self._path, f"cannot write audit.log.file {self._path}: {error.strerror}; lost {line}")

    def _append(self, content: bytes) -> None:
        # Without O_NONBLOCK, a pipe that nobody reads would stop the broker.
        descriptor = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o640)
        try:
            while content:
                content = content[os.write(descriptor, content) :]
        finally:
            os.close(descriptor)


def resource(resource_type: ResourceType, name: str) -> dict[str, object]:
    """Return the fields that name a resource."""
    return {"resource_type": spelled(resource_type), "resource": name[:_TEXT_LENGTH_MAX]}


def _client(event: str, principal: str | None, host: str, listener: str) -> Fields:
    # Only the requests that HTTP passes to the dispatcher have no listener.
    return {"event": event, "principal": principal, "host": host, "listener": listener or HTTP}
