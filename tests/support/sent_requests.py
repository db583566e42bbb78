"""Records the requests that exactlog's clients send from this process."""

import pytest

from exactlog.client.wire.connection import WireConnection
from exactlog.core.codec.message_schema import Message


def suspend_log_start_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop the event journal's check of log starts, which adds a request and delays the callers once a second."""
    monkeypatch.setattr("exactlog.journal.log.trim_watch.LEASE_S", 3_600.0)


def recorded_requests(monkeypatch: pytest.MonkeyPatch) -> list[Message]:
    """Return a list that receives every request from now on. The periodic check of log starts is suspended."""
    suspend_log_start_checks(monkeypatch)
    requests: list[Message] = []
    write = WireConnection._write

    def record(connection: WireConnection, request: Message, *, version: int) -> int:
        requests.append(request)
        return write(connection, request, version=version)

    monkeypatch.setattr(WireConnection, "_write", record)
    return requests
