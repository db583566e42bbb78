"""A replicator resumes from the store's pointer, not from its group's committed offset."""

import asyncio

import pytest

from exactlog.client.adapters import connect
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, SeqRange
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal import Journals
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.testing import Broker
from tests.unit.journal.replicating import pointer_at, replicating


class SameStore(MemoryJournalStore):
    """A second handle on a store. Its writes block while `is_held` is cleared."""

    def __init__(self, store):
        super().__init__()
        self.__dict__ |= store.__dict__
        self.is_held = asyncio.Event()
        self.is_held.set()
        self.is_blocked = asyncio.Event()

    async def carry_out(self, key, steps):
        if not self.is_held.is_set():
            self.is_blocked.set()
        await self.is_held.wait()
        await super().carry_out(key, steps)


async def committed(client, store, topic):
    """Return the group's committed offset, or 0 if there is none."""
    found = await client.list_committed_offsets(f"replicator-{await store.store_id()}-{topic}")
    return next((at.offset for at in found.values()), 0)


async def seq_nrs(store, topic, key_id):
    key = JournalKey(topic, key_id)
    head = await store.head(key)
    return [] if head is None else [row.seq_nr async for row in store.rows(key, head, SeqRange(1, SEQ_NR_MAX))]


@pytest.mark.parametrize("ahead", [1, 2, 4])
async def test_replicator_starts_at_pointer_when_group_is_ahead(journal, log_url, store, topic, ahead):
    for n in range(3):
        told = await journal.append([n])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, told.offset)
    for n in range(3, 7):
        last = await journal.append([n])
    async with connect(log_url) as client:
        group = f"replicator-{await store.store_id()}-{topic}"
        await client.commit_offsets(group, {TopicPartition(topic, 0): Offset(told.offset + 1 + ahead)})

    async with replicating(log_url, store, topic) as replicator:
        assert await pointer_at(store, topic, last.offset) == last.offset
        assert replicator.metrics.forks.value == 0
    assert await seq_nrs(store, topic, "order-7") == [1, 2, 3, 4, 5, 6, 7]


async def test_successor_rereads_poll_that_was_committed_but_not_applied(journal, log_url, store, topic):
    """The first replicator is stopped while the store is blocked, and commits. No further record arrives."""
    dying = SameStore(store)
    async with connect(log_url) as client:
        async with replicating(log_url, dying, topic):
            first = await journal.append(["1"])
            await pointer_at(store, topic, first.offset)
            dying.is_held.clear()
            last = await journal.append(["2", "3"])
            await dying.is_blocked.wait()
        assert await committed(client, store, topic) > last.offset
        assert (await store.pointer(TopicPartition(topic, 0))).offset == first.offset

        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, last.offset)
    assert await seq_nrs(store, topic, "order-7") == [1, 2, 3]


@pytest.mark.slow  # waits for the client's timeout
async def test_replicator_closes_when_broker_is_down(store, tmp_path):
    with Broker(tmp_path) as own:
        own.create_topic("orders")
        url = f"kafka://{own.bootstrap_servers}"
        async with replicating(url, store, "orders"):
            async with Journals.open(url, store=store) as journals:
                told = await journals["orders", "order-7"].append(["x"])
            await pointer_at(store, "orders", told.offset)
            await asyncio.to_thread(own.kill)
