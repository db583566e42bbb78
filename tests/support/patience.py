"""Helpers that shorten a real-time limit only where a test wants it to expire, so a busy machine cannot trigger it."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import force_setattr

from exactlog.client import ClientSettings
from exactlog.core.transaction import deferred_requests


@contextmanager
def impatient(settings: ClientSettings, **limits_ms: int) -> Iterator[None]:
    """Shorten the timeouts of clients with these settings within the block, and restore them afterwards."""
    before = {name: getattr(settings, name) for name in limits_ms}
    for name, limit_ms in limits_ms.items():
        force_setattr(settings, name, limit_ms)
    try:
        yield
    finally:
        for name, limit_ms in before.items():
            force_setattr(settings, name, limit_ms)


@pytest.fixture
def patient_parking(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make in-process brokers defer a request until the preceding markers are written, even on a slow disk."""
    monkeypatch.setattr(deferred_requests, "DEFERRED_REQUEST_MS_MAX", 60_000)
