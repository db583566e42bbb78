"""Atomic transactions over several journals."""

import asyncio

import pytest

from exactlog.client.adapters import connect
from exactlog.core.journal.actions import Delete
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal import (
    NO_STREAM,
    Conflict,
    Envelope,
    Fenced,
    ForkedJournalError,
    JournalInputError,
    Journals,
    JournalSettings,
    ReadBarrier,
    Retriable,
)


@pytest.fixture
def topic(broker, request):
    name = f"{request.node.name.replace('[', '-').replace(']', '')}"[:200]
    broker.create_topic(name, partitions=3)
    return name


async def events(journal):
    return [record.event async for record in journal.read()]


async def test_commit_applies_all_appends(journals, topic):
    keys = [journals[topic, f"e{n}"] for n in range(6)]
    await keys[0].append(["before"])
    async with journals.transaction() as transaction:
        pending = [transaction.append(journal, ["a", "b"]) for journal in keys]
        second = transaction.append(keys[5], ["c"])
        assert pending[0].appended is None

    assert [one.appended.seq_nr for one in (*pending, second)] == [3, 2, 2, 2, 2, 2, 3]
    assert await events(keys[0]) == ["before", "a", "b"]
    assert await events(keys[5]) == ["a", "b", "c"]
    assert (await keys[5].append(["d"])).seq_nr == 4


async def test_one_conflict_aborts_all_appends(journals, topic):
    first, second = journals[topic, "a"], journals[topic, "b"]
    await second.append(["there"])

    with pytest.raises(Conflict) as rejected:  # noqa: PT012  the block is under test
        async with journals.transaction() as transaction:
            transaction.append(first, ["x"])
            transaction.append(second, ["y"], NO_STREAM)

    assert (rejected.value.key, rejected.value.actual) == (second.key, 1)
    assert [record.event for record in rejected.value.events] == ["there"]
    assert await events(first) == []
    assert await events(second) == ["there"]


async def test_exception_in_block_writes_nothing(journals, topic):
    with pytest.raises(RuntimeError):  # noqa: PT012  the block is under test
        async with journals.transaction() as transaction:
            transaction.append(journals[topic, "a"], ["x"])
            raise RuntimeError

    assert await events(journals[topic, "a"]) == []


async def test_reused_seq_nr_aborts_transaction(journals, topic):
    await journals[topic, "a"].append(["x", "y"])
    with pytest.raises(ForkedJournalError):  # noqa: PT012  the block is under test
        async with journals.transaction() as transaction:
            transaction.append(journals[topic, "b"], ["z"])
            transaction.append(journals[topic, "a"], [Envelope("x", seq_nr=2)])
    assert await events(journals[topic, "b"]) == []


async def test_repeated_append_with_its_own_key_is_written_once(journals, journal):
    for _ in range(2):
        async with journals.transaction() as transaction:
            transaction.append(journal, ["x"], idempotency_key="k")

    assert await events(journal) == ["x"]


async def test_event_id_in_two_appends_of_a_transaction_is_rejected(journals, journal):
    with pytest.raises(JournalInputError):  # noqa: PT012  the block is under test
        async with journals.transaction() as transaction:
            transaction.append(journal, ["x"], event_ids=["id"])
            transaction.append(journal, ["x"], event_ids=["id"])

    assert await events(journal) == []


async def test_consumer_offsets_commit_and_abort_with_transaction(journals, topic, log_url):
    place = TopicPartition(topic, 1)
    async with connect(log_url) as client:
        async with journals.transaction() as transaction:
            transaction.append(journals[topic, "a"], ["x"])
            transaction.commit_offsets("readers", {place: 5})
        assert (await client.list_committed_offsets("readers"))[place].offset == 5
        with pytest.raises(Conflict):  # noqa: PT012  the block is under test
            async with journals.transaction() as transaction:
                transaction.append(journals[topic, "a"], ["x"], NO_STREAM)
                transaction.commit_offsets("readers", {place: 9})
        assert (await client.list_committed_offsets("readers"))[place].offset == 5


async def test_concurrent_transactions_and_appends_apply_exactly_once(log_url, store, topic):
    async with Journals.open(log_url, store=store) as one, Journals.open(log_url, store=store) as other:

        async def transact(journals, name, keys):
            for n in range(4):
                async with journals.transaction(name) as transaction:
                    for key_id in keys:
                        transaction.append(journals[topic, key_id], [f"{name}-{n}"])

        async def append(journals, name):
            for n in range(6):
                await journals[topic, f"e{n % 3}"].append([f"{name}-{n}"])

        keys = ["e0", "e1", "e2"]
        await asyncio.gather(
            transact(one, "t1", keys), transact(other, "t2", keys[::-1]), append(one, "a1"), append(other, "a2")
        )
        found = {key_id: await events(one[topic, key_id]) for key_id in keys}
    for n, key_id in enumerate(keys):
        expected = [f"{name}-{k}" for name in ("t1", "t2") for k in range(4)]
        expected += [f"{name}-{k}" for name in ("a1", "a2") for k in (n, n + 3)]
        assert sorted(found[key_id]) == sorted(expected)


async def test_newer_writer_fences_older_one(log_url, store, topic):
    async with Journals.open(log_url, store=store) as old, Journals.open(log_url, store=store) as new:
        for journals in (old, new):
            async with journals.transaction("same") as transaction:
                transaction.append(journals[topic, "a"], ["x"])
        with pytest.raises(Fenced):
            async with old.transaction("same") as transaction:
                transaction.append(old[topic, "a"], ["late"])
        assert await events(new[topic, "a"]) == ["x", "x"]


async def test_wait_for_foreign_transaction_is_bounded(log_url, store, topic):
    settings = JournalSettings(no_progress_ms=200, head_cache=False)
    async with (
        Journals.open(log_url, store=store) as patient,
        Journals.open(log_url, store=store, settings=settings) as journals,
        connect(log_url) as client,
    ):
        await patient[topic, "a"].append(["x"])
        producer = client.transactional_producer("others")
        await producer.begin()
        told = await patient[topic, "a"].append(["y"])
        await producer.produce(topic, [NewRecord(b"x", key=b"a")], partition=told.partition)
        with pytest.raises(Retriable):
            async with journals.transaction() as transaction:
                transaction.append(journals[topic, "a"], ["z"])
        await producer.abort()
        assert await events(patient[topic, "a"]) == ["x", "y"]


@pytest.mark.parametrize("barrier", list(ReadBarrier))
async def test_transaction_numbers_a_reset_journal_after_its_own_first_append(barrier):
    """kafka-journal can delete from a journal that does not exist. With END_OFFSET the commit is a direct append."""
    async with Journals.open("memory:", settings=JournalSettings(barrier=barrier)) as journals:
        await journals["reset", "other"].append(["creates the topic"])
        journal, log = journals["reset", "e"], journals.parts.log
        await log.write(journal.key, await log.partition_of(journal.key), Delete(to=10))
        async with journals.transaction() as transaction:
            transaction.append(journal, [Envelope("a", seq_nr=1)])
            transaction.append(journal, ["b"])

        assert [(record.seq_nr, record.event) async for record in journal.read()] == [(1, "a"), (2, "b")]
