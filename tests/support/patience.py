"""Limits of real time are short only where a test wants them to run out: a busy machine must not do that for it."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import force_setattr

from exactlog.client import ClientSettings
from exactlog.core.transaction import deferred_requests as parking


@contextmanager
def impatient(settings: ClientSettings, **limits_ms: int) -> Iterator[None]:
    """Within the block, clients that have these settings give up sooner; before and behind it they have their time."""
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
    """In brokers of this process a request waits for the markers before it, however slow the disk is."""
    monkeypatch.setattr(parking, "DEFERRED_REQUEST_MS_MAX", 60_000)
