"""A command uses what its process already has, and still sees everything that other processes have done."""

import asyncio
import gc
import tracemalloc
from unittest.mock import Mock

import pytest

from exactlog.client import TopicPartition
from exactlog.journal import Envelope, Journals, JournalSettings, SnapshotMissing
from tests.support.waiting import TIMEOUT_S, async_wait_until
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import after_next_call, replicate

journals = rivals.journals
others = rivals.others
rival = rivals.rival


def collect(events, event):
    return [*events, event]


async def add(journal, *events, **options):
    return (await journal.update(list, collect, lambda _: events, **options)).state


def spy_on(owner, name):
    setattr(owner, name, Mock(wraps=getattr(owner, name)))
    return getattr(owner, name)


@pytest.mark.parametrize("event_ids", [(), ["id"]], ids=["direct append", "Kafka transaction"])
async def test_commands_after_the_first_read_neither_the_store_nor_events(journals, journal, rival, store, event_ids):
    await rival.append([1, 2])
    await add(journal, 3)
    async with journals.transaction() as transaction:
        transaction.append(journal, [4], event_ids=event_ids)
    spies = [spy_on(store, name) for name in ("pointer", "head", "latest_snapshot")]
    spies.append(spy_on(journals.parts.reader, "read_view"))
    barriers = spy_on(journals.parts.views, "barrier")

    assert await add(journal, 5) == [1, 2, 3, 4, 5]
    assert await add(journal, 6) == [1, 2, 3, 4, 5, 6]
    assert [spy.call_count for spy in spies] == [0, 0, 0, 0]
    assert barriers.call_count == 2


async def test_load_after_another_writer_reads_from_the_last_known_event(journals, journal, rival):
    await add(journal, 1, 2, 3)
    await rival.append([Envelope(7, seq_nr=7)])
    reads = spy_on(journals.parts.reader, "read_view")

    assert await add(journal) == await add(journal) == [1, 2, 3, 7]
    assert [(call.args[2].first, call.args[2].last) for call in reads.call_args_list] == [(3, 7)]


async def test_load_includes_a_foreign_event_between_two_own_appends(journal, rival):
    await add(journal, "own")
    await rival.append(["foreign"])
    await journal.append(["own again"])

    assert await add(journal) == ["own", "foreign", "own again"]


async def test_callers_share_no_object(journal):
    (await add(journal, {"items": [1]}))[0]["items"].append(2)
    (await add(journal))[0]["items"].append(3)

    assert await add(journal) == [{"items": [1]}]


@pytest.mark.parametrize("is_replicated", [False, True])
@pytest.mark.parametrize("events", [[], ["x"], ["x", "y"], ["x", "y", "z"]])
@pytest.mark.parametrize("remove", ["purge", "erase"])
async def test_load_sees_the_purge_of_another_process(journal, others, rival, *, remove, events, is_replicated):
    await add(journal, 1, 2)
    await add(journal)
    await getattr(rival, remove)()
    await add(rival, *events)
    if is_replicated:
        await replicate(others, journal.key.topic)

    assert await add(journal, "new") == await add(journal) == [*events, "new"]


async def test_own_append_does_not_continue_the_events_of_a_purged_journal(journal, rival):
    await add(journal, 1, 2)
    await rival.purge()
    await rival.append(["x", "y"])
    await journal.append(["z"])

    assert await add(journal) == ["x", "y", "z"]


async def test_load_sees_the_delete_and_the_snapshot_of_another_process(journal, rival):
    await rival.append([1, 2, 3])
    await add(journal)
    await rival.delete(2)

    assert await add(journal, allow_deleted=True) == [3]
    with pytest.raises(SnapshotMissing):
        await add(journal)
    await rival.snapshot([1, 2], seq_nr=2)
    assert await add(journal) == [1, 2, 3]


async def test_number_of_a_skipped_record_gives_the_event_that_has_taken_it(log_url, store, topic, others, rival):
    async with Journals.open(log_url, store=store, settings=JournalSettings(head_cache=False)) as journals:
        journal = journals[rival.key]
        await add(journal, 1)
        skipped = await replicate(others, topic)
        await add(journal, "skipped")
        await store.topic(topic).partition(0).move_pointer(skipped, now_ms=0)
        await add(rival, 2)

        assert await add(journal) == [1, 2]


async def test_events_whose_loss_is_accepted_leave_the_cache(journals, journal, topic, monkeypatch):
    monkeypatch.setattr("exactlog.journal.log.trim_watch.LEASE_S", 0.01)
    await add(journal, 1)
    lost = await replicate(journals, topic)
    await add(journal, "lost")
    await journal.append([Envelope(3, seq_nr=3)])
    await journals.parts.client.delete_records({TopicPartition(topic, 0): lost + 1})
    await journals.accept_log(topic)

    assert await add(journal) == [record.event async for record in journal.read()] == [1, 3]


async def test_own_erasure_empties_the_cache_although_a_load_is_in_progress(journals, journal, rival, store):
    await rival.append(["private"])
    after_next_call(store, "latest_snapshot", journal.erase)

    await add(journal)

    assert "private" not in repr([entry.run for entry in journals.parts.appender.recent._entries.values()])


async def test_events_leave_the_cache_of_an_idle_process(journals, journal, monkeypatch):
    monkeypatch.setattr("exactlog.journal.read.recent_journals.LIFETIME_S", 0.01)
    monkeypatch.setattr("exactlog.journal.read.recent_journals._EXPIRY_INTERVAL_S", 0.01)
    for event in (1, 2):
        await add(journal, event)
        await async_wait_until(lambda: journals.parts.appender.recent.size_bytes == 0)

    assert await add(journal) == [1, 2]


@pytest.mark.own_process
@pytest.mark.parametrize(
    "events", [[1], [1] * 20, ["\N{GRINNING FACE}" * 1_000], [Envelope(1, frozenset({"paid", "card"}))] * 5]
)
async def test_cache_takes_no_more_memory_than_its_limit(log_url, topic, tmp_path, events):
    settings = JournalSettings(recent_bytes_max=80_000)
    async with Journals.open(log_url, store=f"sqlite:///{tmp_path}/store.db", settings=settings) as journals:
        for number in range(50):
            await journals[topic, number].append(events)
        await replicate(journals, topic)
        tracemalloc.start()
        try:
            for number in range(50):
                assert len(await add(journals[topic, number])) == len(events)
            gc.collect()
            full, _ = tracemalloc.get_traced_memory()
            journals.parts.appender.recent.close()
            freed = full - tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()

    assert 20_000 < freed <= 80_000


async def test_journal_that_is_too_long_for_the_cache_is_read_whole(log_url, topic):
    async with Journals.open(log_url, settings=JournalSettings(recent_bytes_max=10_000)) as journals:
        for number in range(10):
            assert await add(journals[topic, "long"], number) == list(range(number + 1))


async def test_wait_for_a_head_cache_ends_if_it_starts_past_the_offset(journals, rival, others, topic):
    await rival.append([1])
    end = await replicate(others, topic)
    follower = journals.parts.views._cache._follower(TopicPartition(topic, 0))

    async with asyncio.timeout(TIMEOUT_S):  # the cache's own timeout is much longer here
        assert (await follower.wait_for(end)).end == end
