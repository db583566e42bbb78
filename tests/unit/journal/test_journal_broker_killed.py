"""Acknowledged events survive exactly once when the broker is killed during writes and replication."""

import asyncio

import pytest

from exactlog.client.ports import ClientSettings
from exactlog.core.model.errors import ExactlogError
from exactlog.journal import NO_STREAM, Conflict, Journals
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.testing import AsyncBroker
from tests.unit.journal.replicating import pointer_at, replicating

ROUNDS = 3
EACH = 20


async def write(journals, topic, key_id, first, responded):
    """Append events one at a time with an expectation and an id, retrying each until it is acknowledged."""
    journal = journals[topic, key_id]
    for n in range(first, first + EACH):
        while True:
            try:
                told = await journal.append([n], n - 1 or NO_STREAM, event_ids=[f"{key_id}-{n}"])
            except Conflict:  # a retry with the same id must not conflict
                raise
            except ExactlogError:
                await asyncio.sleep(0.05)
            else:
                responded.append((key_id, told.seq_nr))
                break


@pytest.mark.slow
async def test_acknowledged_events_survive_broker_kills_exactly_once(tmp_path):
    store, topic, responded = MemoryJournalStore(), "killed", []
    keys = ["a", "b", "c"]
    async with AsyncBroker(tmp_path, config={"flush.mode": "commit"}) as broker:
        await broker.create_topic(topic, partitions=2)
        url = f"kafka://{broker.bootstrap_servers}"
        settings = ClientSettings(deadline_ms=2_000, request_timeout_ms=1_000)
        async with Journals.open(url, store=store, client_settings=settings) as journals:
            async with replicating(url, store, topic):
                for number in range(ROUNDS):
                    writing = asyncio.gather(
                        *(write(journals, topic, key_id, number * EACH + 1, responded) for key_id in keys)
                    )
                    while len(responded) < number * EACH * len(keys) + 5:  # noqa: ASYNC110  no event to wait on
                        await asyncio.sleep(0.001)
                    await broker.kill()
                    await broker.restart()
                    await writing
                last = {
                    (place.partition): place.offset for place in [await journals[topic, key].mark("x") for key in keys]
                }
                for partition, offset in last.items():
                    await pointer_at(store, topic, offset, partition=partition)
            everything = list(range(1, ROUNDS * EACH + 1))
            for key_id in keys:
                journal = journals[topic, key_id]
                assert [record.event async for record in journal.read()] == everything
                assert [record.event async for record in journal.read_replicated()] == everything
    assert sorted(responded) == [(key_id, n) for key_id in keys for n in everything]
