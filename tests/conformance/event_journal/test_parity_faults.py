"""Inputs that trigger known faults of kafka-journal, and the correct result of each.

Report numbers refer to https://github.com/evolution-gaming/kafka-journal/issues.
"""

import asyncio
from datetime import date, timedelta

import pytest

from exactlog.client.adapters import connect
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.event_journal_format import ACTION_HEADER
from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal import Journals
from exactlog.journal.metrics import Spared
from exactlog.journal.stores.memory_store import MemoryJournalStore
from tests.conformance.event_journal.scripts import CACHED, KEY_ID, OTHER_ID, check_in_all_ways, respond
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import pointer_at, replicating

SCRIPTS = {
    "append before delete": ["a1-573 d384 a574 a575 m d575 -> - | 575"],
    "append after delete": ["d2 a1 a2 -> 1@1 2@2 | 2", "d2 a1 a2 p -> - | none", "d2 a1 a2 p a1 -> 1@4 | 1"],
    "append after purge": ["a1-7 p a1-2 -> 1@2 2@2 | 2", "a1-10 p a1-2 -> 1@2 2@2 | 2"],
    "reused numbers": ["a1-3 a2-4 a4 -> 1@0 2@0 3@0 4@1 | 4", "a1-2 dmax a3 -> 3@2 | 3"],
    "poll boundaries": ["d10 a1-2 -> 1@1 2@1 | 2", "a1-2 d10 a3 -> 3@2 | 3", "a1-5 d4 d2 -> 5@0 | 5"],
}


@pytest.mark.sample(2)
@pytest.mark.parametrize("script", [script for scripts in SCRIPTS.values() for script in scripts])
async def test_script_gives_the_same_result_on_every_read_path(log, script):
    """Covers these kafka-journal reports, by group of `SCRIPTS`.

    Append before delete: #676. Append after delete: #687. Append after purge: #656, #665. Reused numbers: #40, #52,
    #62, #69, #963.
    """
    actions, _, expected = script.partition(" -> ")
    await check_in_all_ways(log, actions, expected, has_places=True)


async def test_malformed_record_fails_only_its_journal_and_cache_keeps_working(log):
    """Covers kafka-journal #922, where a malformed header stalls the head cache and every read."""
    await log.write("a1 o1")
    async with log.journals(MemoryJournalStore(), CACHED) as journals, connect(log.log_url) as client:
        bad, other = journals[log.topic, KEY_ID], journals[log.topic, OTHER_ID]
        assert await respond(bad) == "1 | 1"
        poison = NewRecord(b"x", key=KEY_ID.encode(), headers=[(ACTION_HEADER, b"no json")])
        (produced,) = await client.produce(log.topic, [poison])
        for n in range(2, 5):
            await other.append([f"{n}@"])
            spared, scans = journals.metrics.spared[Spared.SCAN].value, journals.metrics.scans.value
            assert await respond(other) == " ".join(map(str, range(1, n + 1))) + f" | {n}"
            assert journals.metrics.spared[Spared.SCAN].value == spared + 2  # one read and one pointer call
            assert journals.metrics.scans.value == scans
            with pytest.raises(DecodeError, match=f"offset {produced.offset}"):
                await respond(bad)


# --- the replicator ---------------------------------------------------------------------------------------------------


class CountingStore(MemoryJournalStore):
    """Counts writes, and rejects those of the journal `refused` while `is_rejecting` is set."""

    def __init__(self, refused=None):
        super().__init__()
        self.refused, self.is_rejecting, self.carried_out = refused, True, 0

    async def carry_out(self, key, steps):
        self.carried_out += 1
        if key.id == self.refused and self.is_rejecting:
            raise Retriable(f"the store is away for {key}")
        await super().carry_out(key, steps)


@pytest.mark.slow
async def test_failing_journal_does_not_delay_others(log):
    """Covers kafka-journal #956. All journals arrive in one poll."""
    store, keys = CountingStore(), [f"e{n}" for n in range(300)]
    async with log.journals(store, CACHED) as journals, connect(log.log_url) as client:
        poison = NewRecord(b"x", key=b"bad", headers=[(ACTION_HEADER, b"no json")])
        await client.produce(log.topic, [poison])
        await asyncio.gather(*(journals[log.topic, key_id].append(["1"]) for key_id in keys))
        async with replicating(log.log_url, store, log.topic) as replicator:

            async def are_all_there():
                return {key_id async for key_id in store.ids(log.topic)} == set(keys)

            await async_wait_until(are_all_there)
            assert [parked.key_id for parked in replicator.quarantined] == ["bad"]
            assert replicator.metrics.restarts.value == 0
    assert store.carried_out <= len(keys) + 10  # once each, plus redeliveries while the group forms


async def test_journal_rejected_by_store_blocks_no_other_journal(broker, log_url):
    """Covers kafka-journal #957 and #960, where one failing journal cancels the writes of others."""
    topic, store = "refused", CountingStore("e0")
    broker.create_topic(topic, partitions=3)
    keys = [f"e{n}" for n in range(12)]
    async with Journals.open(log_url, store=store, settings=CACHED) as journals:
        places = [await journals[topic, key_id].append(["1"]) for key_id in keys]
        async with replicating(log_url, store, topic):

            async def are_the_others_there():
                return {key_id async for key_id in store.ids(topic)} == set(keys[1:])

            await async_wait_until(are_the_others_there)
            store.is_rejecting = False
            for place in places:
                await pointer_at(store, topic, place.offset, partition=place.partition)
    assert await store.head(JournalKey(topic, "e0")) is not None


# --- expiry -----------------------------------------------------------------------------------------------------------


async def due_on(store, log):
    return (await store.head(JournalKey(log.topic, KEY_ID))).expiry.on


async def test_unreplicated_append_prevents_expiry_purge(log):
    async with log.journals(store := MemoryJournalStore(), CACHED) as journals:
        journal = journals[log.topic, KEY_ID]
        told = await journal.append(["1@"], expire_after="1 ms")
        async with replicating(log.log_url, store, log.topic):
            await pointer_at(store, log.topic, told.offset)
        await journal.append(["2@"])

        assert await journals.purge_expired([log.topic], today=await due_on(store, log)) == 1
        assert await respond(journal) == "1 2 | 2"
        async with replicating(log.log_url, store, log.topic):
            await pointer_at(store, log.topic, (await journal.mark("x")).offset)
        assert await respond(journal) == "1 2 | 2"
        assert await journals.purge_expired([log.topic], today=date.max) == 0  # the second append removed the expiry


async def test_expiry_job_catches_up_after_missed_days(log):
    async with log.journals(store := MemoryJournalStore(), CACHED) as journals:
        journal = journals[log.topic, KEY_ID]
        told = await journal.append(["1@"], expire_after="1 day")
        async with replicating(log.log_url, store, log.topic):
            await pointer_at(store, log.topic, told.offset)
            day = await due_on(store, log)
            assert await journals.purge_expired([log.topic], today=day - timedelta(days=1)) == 0
            assert await journals.purge_expired([log.topic], today=day + timedelta(days=3)) == 1
            assert await respond(journal) == "- | none"
            await pointer_at(store, log.topic, (await journal.mark("x")).offset)
            assert await store.head(JournalKey(log.topic, KEY_ID)) is None
            assert (await journal.append(["1@"])).seq_nr == 1
