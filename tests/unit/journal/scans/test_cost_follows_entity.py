"""Reads and resumed subscriptions fetch the records that they need, however long the topic is."""

import random

import pytest

from exactlog.client.wire.fetched_batches import FetchedBatch
from exactlog.core.journal.actions import Delete, Purge
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.expectation import ANY, EXISTS, NO_STREAM, Expectation
from exactlog.core.journal.keys import JournalKey
from exactlog.journal import Journals, JournalSettings
from exactlog.journal.metrics import Spared
from exactlog.journal.scans import subscription_states
from tests.unit.journal.interleaving import replicate
from tests.unit.journal.scans.raw_actions import BATCH_RECORDS, append, fillers, write

FEW_SUMMARIES = JournalSettings(cache_steps_max=20)


@pytest.fixture
def unpacked(monkeypatch):
    """The offsets of all records that any client has unpacked from a fetched batch."""
    offsets, records = [], FetchedBatch.records

    def recording(batch):
        offsets.extend(range(batch.header.base_offset, batch.header.next_offset))
        return records(batch)

    monkeypatch.setattr(FetchedBatch, "records", recording)
    return offsets


# --- reads ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1_000, pytest.param(200_000, marks=pytest.mark.slow)])
async def test_read_behind_long_tail_unpacks_only_batches_of_its_journal(log_url, topic, unpacked, count):
    async with Journals.open(log_url, settings=FEW_SUMMARIES) as journals:
        half = count // 2
        await write(journals, topic, [("e", append("1")), *fillers(half), ("e", append("2", 1)), *fillers(half, "x")])
        assert await journals[topic, "warm-up"].pointer() is None
        metrics = journals.metrics
        decoded, skipped = metrics.decoded.value, metrics.spared[Spared.DECODING].value
        unpacked.clear()

        assert await journals[topic, "new"].pointer() is None
        assert (await journals[topic, "new"].append(["1"], NO_STREAM)).seq_nr == 1
        assert metrics.decoded.value == decoded
        assert [record.event async for record in journals[topic, "e"].read()] == ["1", "2"]

        assert (metrics.decoded.value - decoded, metrics.spared[Spared.DECODING].value - skipped) == (2, 0)
        assert len([offset for offset in unpacked if offset < count]) == 2 * BATCH_RECORDS


async def test_read_scans_only_the_part_of_the_tail_that_the_index_has_dropped(log_url, topic):
    async with Journals.open(log_url, settings=JournalSettings(cache_steps_max=2, cache_actions_max=100)) as journals:
        await write(journals, topic, [("e", append("1")), *fillers(158), ("e", append("2", 1)), *fillers(40, "x")])

        assert [record.event async for record in journals[topic, "e"].read()] == ["1", "2"]
        assert journals.metrics.spared[Spared.DECODING].value == 99


async def test_journals_with_one_checksum_read_only_their_own_events(journals, topic):
    await write(journals, topic, [("plumless", append("a")), ("buckeroo", append("b")), ("plumless", append("c", 1))])

    assert [record.event async for record in journals[topic, "plumless"].read()] == ["a", "c"]


# --- subscriptions ----------------------------------------------------------------------------------------------------


async def delivered(journals, topic, position):
    return [
        (event.position, event.key_id, event.record.seq_nr, event.record.event)
        async for event in journals.subscribe(topic, position, follow=False)
    ]


@pytest.mark.parametrize("replicated", [900, 1_000, 1_002, 1_006])
async def test_subscription_near_the_end_does_not_read_the_replicated_start(journals, topic, unpacked, replicated):
    tail = [
        ("e", append("lost", expect=NO_STREAM)),
        ("e", append("2", 1, Expectation(seq_nr=1))),
        ("e", append("lost", 1, Expectation(seq_nr=1))),
        ("purged", append("secret")),
        ("purged", Purge()),
        ("purged", append("again", expect=NO_STREAM)),
    ]
    await write(journals, topic, [("e", append("1")), *fillers(999), *tail])
    await replicate(journals, topic, replicated)
    await journals.parts.views.stored(JournalKey(topic, "e"))  # the first use of a topic samples its first records
    unpacked.clear()

    assert await delivered(journals, topic, 1_000) == [(1_001, "e", 2, "2"), (1_005, "purged", 1, "again")]
    assert min(unpacked) == min(replicated, 1_000)


async def test_following_subscription_delivers_an_event_that_the_store_has_purged_since(journals, topic):
    await write(journals, topic, [*fillers(200), ("a", append("1"))])
    await replicate(journals, topic, 201)
    subscription = journals.subscribe(topic, 200)
    assert (await anext(subscription)).key_id == "a"
    await write(journals, topic, [("other-0", append("lost", expect=NO_STREAM)), ("other-0", append("2", 1))])
    await write(journals, topic, [("other-0", Purge())])
    await replicate(journals, topic, 204)

    assert (await anext(subscription)).record.event == "2"
    await subscription.aclose()


async def test_subscription_works_while_the_store_is_down(journals, topic, store, monkeypatch):
    await write(journals, topic, [*fillers(200), ("other-0", append("lost", expect=NO_STREAM)), ("a", append("1"))])

    async def unavailable(_):
        raise Retriable("the store is down")

    monkeypatch.setattr(store, "head", unavailable)
    assert await delivered(journals, topic, 200) == [(201, "a", 1, "1")]


def random_action(chance, text):
    expect = chance.choice([ANY, ANY, ANY, NO_STREAM, EXISTS, Expectation(seq_nr=chance.randint(1, 6))])
    kind = chance.random()
    if kind < 0.8:
        return append(text, chance.randint(0, 5), expect, count=chance.randint(1, 3))
    return Delete(to=chance.randint(1, 5), expect=expect) if kind < 0.9 else Purge(expect=expect)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 12))])
async def test_lookups_deliver_the_same_events_as_a_replay_at_any_lag(log_url, topic, monkeypatch, seed):
    chance = random.Random(seed)
    actions = [(chance.choice("abcde"), random_action(chance, str(offset))) for offset in range(30)]
    async with Journals.open(log_url, settings=JournalSettings(head_cache=seed % 2 == 0)) as journals:
        await write(journals, topic, actions)
        everything = await delivered(journals, topic, 0)
        assert everything
        monkeypatch.setattr(subscription_states, "LOOKUP_COST", -1_000)  # so that only doubt causes a replay
        for replicated in (0, 10, 20, 30):
            await replicate(journals, topic, replicated)
            for position in range(1, 30, 3):
                expected = [event for event in everything if event[0] >= position]
                assert await delivered(journals, topic, position) == expected, (replicated, position)
