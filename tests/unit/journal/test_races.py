"""Each test lets another process act between two facts that a call combines."""

import pytest

from exactlog.client import TopicPartition
from exactlog.core.journal.keys import SeqRange, record_id_of
from exactlog.core.journal.rows import DeleteRows
from exactlog.journal import (
    NO_STREAM,
    Conflict,
    Envelope,
    Expectation,
    JournalDeleted,
    Journals,
    JournalSettings,
    Retriable,
)
from tests.unit.journal.interleaving import after_next_call, replicate, trim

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


async def test_missing_newest_event_fails_reads_and_updates(journals, journal, store, topic):
    await journal.append([100, -100])
    await replicate(journals, topic)
    await store.carry_out(journal.key, [DeleteRows(SeqRange(2, 2), 2)])

    with pytest.raises(Retriable):
        await events_of(journal)
    with pytest.raises(Retriable):
        await events_of(journal, backwards=True)
    with pytest.raises(Retriable):
        await journal.update(int, add, lambda _: [-100])
    assert await journal.pointer() == 2
    assert await events_of(journal, to_seq=1) == [100]


async def test_read_continues_after_its_last_event_if_the_newest_was_missing(journals, journal, store, topic):
    await journal.append([1, Envelope(5, seq_nr=5), Envelope(9, seq_nr=9)])
    await replicate(journals, topic)

    def short_rows(key, head, _wanted):
        del store.rows
        return store.rows(key, head, SeqRange(1, 5))

    store.rows = short_rows
    assert await events_of(journal) == [1, 5, 9]


async def test_read_continues_after_a_trim_of_part_of_its_tail(journal, others, topic):
    for amount in (1, 2, 3):
        await journal.append([amount])
    await replicate(others, topic, before=1)
    records = journal.read()
    assert (await anext(records)).event == 1

    await trim(others, topic, before=2)

    assert [record.event async for record in records] == [2, 3]


@pytest.mark.parametrize("read", ["read", "read_replicated"])
async def test_read_returns_no_event_after_a_concurrently_deleted_one(journal, others, rival, topic, read):
    await journal.append([1, 2, 3, 4])
    await replicate(others, topic)
    records = getattr(journal, read)()
    assert (await anext(records)).event == 1

    await rival.delete(2)
    await replicate(others, topic)

    with pytest.raises(JournalDeleted):
        await anext(records)


@pytest.mark.parametrize(("backwards", "expected"), [(False, [3, 4]), (True, [4, 3])])
async def test_read_that_has_returned_nothing_starts_again(journals, journal, rival, topic, *, backwards, expected):
    await journal.append([1, 2, 3, 4])
    await replicate(journals, topic)

    async def delete():
        await rival.delete(2)
        await replicate(journals, topic)

    after_next_call(journals.parts.views, "load", delete)
    assert await events_of(journal, backwards=backwards) == expected


# --- a missing head row -----------------------------------------------------------------------------------------------


async def purge_after_a_rejected_append(others, topic):
    """Leave a tail in which the rejected append would succeed, and survive the purge, if the journal were missing."""
    await others[topic, ID].append([1, 2])
    await replicate(others, topic)
    with pytest.raises(Conflict):
        await others[topic, ID].append(["rejected"], NO_STREAM)
    await others[topic, ID].purge(expect=2)


async def test_append_survives_a_purge_between_pointer_and_head_row(journal, others, rival, store, topic):
    await purge_after_a_rejected_append(others, topic)

    after_next_call(store, "pointer", lambda: replicate(others, topic))
    appended = await journal.append(["acknowledged"])

    assert appended.seq_nr == 1
    assert await events_of(rival) == ["acknowledged"]


async def test_transaction_survives_a_purge_after_the_cached_pointer(journals, journal, others, rival, topic):
    await purge_after_a_rejected_append(others, topic)
    async with journals.transaction() as block:
        block.append(journals[topic, "another"], [1])
    await journals[topic, "another"].pointer()
    await replicate(others, topic)

    async with journals.transaction() as block:
        block.append(journal, ["acknowledged"])

    assert await events_of(rival) == ["acknowledged"]


async def test_new_journal_is_read_although_the_pointer_always_moves(others, rival, store, topic):
    read_head = store.head

    async def head_on_a_busy_partition(key):
        if key == rival.key:
            await others[topic, "another"].append([1])
            await replicate(others, topic)
        return await read_head(key)

    store.head = head_on_a_busy_partition
    assert await rival.pointer() is None


async def test_purge_of_an_earlier_incarnation_needs_no_replicator(journal, rival, topic):
    await journal.append([1])
    await journal.purge(expect=1)
    await journal.append([2])
    with pytest.raises(Conflict):
        await journal.purge(expect=Expectation(record_id=record_id_of(TopicPartition(topic, 0), 0)))

    assert await events_of(rival) == [2]


async def test_stalled_replicator_does_not_bring_a_purged_journal_back(journals, journal, others, store, topic):
    await journal.append([1])
    await journal.purge()

    after_next_call(store, "pointer", lambda: replicate(others, topic))
    await replicate(journals, topic, before=1)

    assert await events_of(journal) == []
