"""Fixtures for two processes that share a journal. `journals` never polls, so a test decides what it knows."""

import pytest

from exactlog.journal import Journals, JournalSettings

_NO_POLLING = JournalSettings(pointer_ms=600_000, cache_wait_ms=600_000, remembered_ms=600_000)


@pytest.fixture
async def journals(log_url, store):
    async with Journals.open(log_url, store=store, settings=_NO_POLLING) as journals:
        yield journals


@pytest.fixture
async def others(log_url, store):
    async with Journals.open(log_url, store=store, settings=JournalSettings(head_cache=False)) as journals:
        yield journals


@pytest.fixture
def rival(others, journal):
    return others[journal.key]
