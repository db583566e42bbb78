"""Helpers that shorten a real-time limit only where a test wants it to expire, so a busy machine cannot trigger it."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from types import SimpleNamespace

import pytest
from msgspec.structs import force_setattr

from exactlog.client import ClientSettings
from exactlog.client.wire import retries
from exactlog.core.transaction import deferred_requests

TICK_S = 0.005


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


@pytest.fixture
def patient_deadlines(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the client's deadlines count only the time in which its event loop runs.

    A test that waits for a short deadline expects the first attempts to finish before it. A garbage collection or a
    busy machine can stop the process for longer than the whole deadline.
    """
    patched = SimpleNamespace(timeout=_timeout_without_pauses, get_running_loop=asyncio.get_running_loop)
    monkeypatch.setattr(retries, "asyncio", patched)


@asynccontextmanager
async def _timeout_without_pauses(delay_s: float) -> AsyncIterator[asyncio.Timeout]:
    """After a pause, the overdue tick runs before the deadline's own timer, and postpones that by the pause."""
    loop = asyncio.get_running_loop()

    def tick(due: float) -> None:
        nonlocal timer
        if not deadline.expired():
            if (pause_s := loop.time() - due) > TICK_S:
                deadline.reschedule(deadline.when() + pause_s)
            timer = loop.call_later(TICK_S, tick, loop.time() + TICK_S)

    async with asyncio.timeout(delay_s) as deadline:
        timer = loop.call_later(TICK_S, tick, loop.time() + TICK_S)
        try:
            yield deadline
        finally:
            timer.cancel()
