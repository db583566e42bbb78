"""Each test lets another process act between two facts that a call combines."""

import pytest

from exactlog.journal import Journals, JournalSettings
from tests.unit.journal.interleaving import after_next_call, replicate

NO_POLLING = JournalSettings(pointer_ms=600_000, cache_wait_ms=600_000, remembered_ms=600_000)
ID = "order-7"


@pytest.fixture
async def journals(log_url, store):
    async with Journals.open(log_url, store=store, settings=NO_POLLING) as journals:
        yield journals


@pytest.fixture
async def others(log_url, store):
    async with Journals.open(log_url, store=store, settings=JournalSettings(head_cache=False)) as journals:
        yield journals


@pytest.fixture
def rival(others, topic):
    return others[topic, ID]


def add(total, amount):
    return total + amount


async def events_of(journal, **options):
    return [record.event async for record in journal.read(**options)]


async def test_update_sees_an_event_that_the_cache_has_past_the_barrier(journals, journal, others, rival, topic):
    await journal.append([100])
    await journal.pointer()

    async def withdraw_elsewhere():
        await replicate(others, topic)
        await rival.append([-100])
        await journals[topic, "another"].pointer()  # which advances the cache

    after_next_call(journals.parts.topics, "confirm", withdraw_elsewhere)
    entity = await journal.update(int, add, lambda balance: [-100] if balance >= 100 else [])

    assert (entity.state, entity.seq_nr) == (0, 2)
    assert await events_of(rival) == [100, -100]
