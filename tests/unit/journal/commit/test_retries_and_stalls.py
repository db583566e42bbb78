"""Retried transactions, reads behind a dead writer's transaction, and positions that do not belong to a topic."""

import asyncio

import pytest

from exactlog.client.adapters import connect
from exactlog.core.journal.actions import Purge
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.validation import NAME_BYTES_MAX
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import EventIdReused, JournalInputError, Journals, JournalSettings, Retriable, StoreMismatch
from exactlog.journal.commit import transactor as transaction_module
from exactlog.journal.commit.transactor import Transactor
from exactlog.journal.log import action_log, topic_guard


@pytest.fixture
async def client(log_url):
    async with connect(log_url) as client:
        yield client


async def events(journal):
    return [record.event async for record in journal.read()]


async def begin_purge(client, key):
    """Return a producer whose open transaction has written a purge."""
    producer = client.transactional_producer(str(key))
    await producer.begin()
    await producer.produce(key.topic, [encode_action(key, Purge(), timestamp_ms=1)], partition=0)
    return producer


def before_first_commit(monkeypatch, action):
    """Run `action` once, after a transaction has loaded its journals and before it writes."""
    commit, actions = Transactor._commit, [action]

    async def delayed(*arguments, **options):
        if actions:
            await actions.pop()()
        await commit(*arguments, **options)

    monkeypatch.setattr(Transactor, "_commit", delayed)


async def test_retried_transaction_does_not_duplicate_its_append_without_ids(journals, topic):
    source, target = journals[topic, "source"], journals[topic, "target"]
    await source.append([10])

    async def transfer():
        async with journals.transaction() as transaction:
            transaction.append(source, [-5], 1, event_ids=["transfer"])
            transaction.append(target, [5])

    await transfer()
    with pytest.raises(EventIdReused, match="target"):
        await transfer()
    assert (await events(source), await events(target)) == ([10, -5], [5])


async def test_transaction_that_loses_a_race_to_the_same_ids_returns_the_original_result(
    journals, journal, log_url, monkeypatch
):
    await journal.append([10])
    originals = []

    async def append_the_same():
        async with Journals.open(log_url) as other:
            originals.append(await other[journal.key].append([5], 1, event_ids=["a"]))

    before_first_commit(monkeypatch, append_the_same)
    async with journals.transaction() as transaction:
        pending = transaction.append(journal, [5], 1, event_ids=["a"])

    assert [pending.appended] == originals
    assert await events(journal) == [10, 5]


@pytest.mark.parametrize(("ending", "expected"), [("abort", [1]), ("commit", [])])
async def test_transaction_that_ends_behind_a_dead_writer_unblocks_its_journal(
    log_url, topic, client, monkeypatch, *, ending, expected
):
    monkeypatch.setattr(action_log, "_STALL_MS", 20)
    async with Journals.open(log_url, settings=JournalSettings(head_cache=False)) as journals:
        journal = journals[topic, "a"]
        await journal.append([1])
        await begin_purge(client, JournalKey(topic, "dead"))
        live = await begin_purge(client, journal.key)

        reading = asyncio.create_task(events(journal))
        await asyncio.wait([reading], timeout=0.1)
        assert not reading.done()
        await getattr(live, ending)()
        assert await reading == expected

        monkeypatch.setattr(action_log, "_STALL_MS", 9_000)  # a scan must not wait for the same transaction again
        await asyncio.wait_for(journal.append([2]), timeout=8)
        assert await events(journal) == [*expected, 2]


@pytest.mark.usefixtures("transactions_only")
async def test_transaction_written_behind_a_dead_writer_aborts_early_and_retries(log_url, topic, client, monkeypatch):
    monkeypatch.setattr(action_log, "_STALL_MS", 20)
    monkeypatch.setattr(transaction_module, "_QUEUED_MS_MAX", 20)
    settings, dead = JournalSettings(head_cache=False, no_progress_ms=60_000), asyncio.Future()

    async def die():
        producer = await begin_purge(client, JournalKey(topic, "dead"))
        dead.set_result((producer, await journals.parts.log.end(TopicPartition(topic, 0))))

    async def write(journals):
        async with journals.transaction() as transaction:
            transaction.append(journals[topic, "a"], [2])

    before_first_commit(monkeypatch, die)
    async with Journals.open(log_url, settings=settings) as journals:
        await journals[topic, "a"].append([1])
        writing = asyncio.create_task(write(journals))
        producer, end_after_death = await dead
        while await journals.parts.log.end(TopicPartition(topic, 0)) == end_after_death:
            await asyncio.wait([writing], timeout=0.01)

        assert await asyncio.wait_for(events(journals[topic, "a"]), timeout=30) == [1]
        await producer.abort()
        await writing
        assert await events(journals[topic, "a"]) == [1, 2]


async def test_transaction_behind_a_dead_writer_fails_after_no_progress_ms(log_url, topic, client):
    async with Journals.open(log_url, settings=JournalSettings(head_cache=False, no_progress_ms=300)) as journals:
        await journals[topic, "a"].append([1])
        await begin_purge(client, JournalKey(topic, "dead"))

        with pytest.raises(Retriable):
            async with journals.transaction() as transaction:
                transaction.append(journals[topic, "a"], [2])
        assert await events(journals[topic, "a"]) == [1]


async def test_cursor_past_the_end_of_the_topic_is_rejected(journals, journal, topic):
    appended = await journal.append([1])

    for name in (topic, f"{topic}-missing"):
        with pytest.raises(JournalInputError, match=name):
            await anext(journals.subscribe(name, after=f"{appended.offset + 1}:1", follow=False))


async def test_id_that_a_store_would_reject_never_reaches_the_log(journals, journal, topic):
    appended = await journal.append([1])
    too_long = journals[topic, "x" * (NAME_BYTES_MAX + 1)]

    assert await events(too_long) == []
    for call in (too_long.purge(), too_long.mark("m")):
        with pytest.raises(JournalInputError, match=str(NAME_BYTES_MAX)):
            await call
    assert await journals.parts.log.end(TopicPartition(topic, 0)) == appended.offset + 1


async def test_topic_missing_from_one_metadata_response_is_usable_again(journal, monkeypatch):
    await journal.append([1])
    monkeypatch.setattr(topic_guard, "_RECHECK_S", 0)

    async def missing(*_):
        return None

    with monkeypatch.context() as patch:
        patch.setattr(topic_guard, "checked_topic", missing)
        with pytest.raises(StoreMismatch):
            await events(journal)
    assert await events(journal) == [1]
