"""A transaction that loads an entity in one step and writes it in another commits only if it has not changed."""

from operator import add

import pytest

from exactlog.journal import ANY, EXISTS, Conflict, Envelope, Journals
from tests.unit.journal.interleaving import after_next_call


async def check_by_update(transaction, journal):
    await transaction.update(journal, int, add, lambda _: None)


async def check_by_block(transaction, journal):
    async with transaction.for_writing(journal, int, add):
        pass


async def check_that_fails(transaction, journal):
    with pytest.raises(ZeroDivisionError):
        await transaction.update(journal, int, add, lambda total: [total / 0])


async def append(transaction, journal):
    transaction.append(journal, [10])


async def update(transaction, journal):
    await transaction.update(journal, int, add, lambda _: [10])


async def append_after_a_repetition(transaction, journal):
    transaction.append(journal, [1], event_ids=["first"])
    transaction.append(journal, [10], event_ids=["second"])


async def run(journals, journal, *steps, key=None):
    async with journals.transaction(idempotency_key=key) as transaction:
        for step in steps:
            await step(transaction, journal)


async def events(journal):
    return [record.event async for record in journal.read()]


@pytest.fixture
async def others(log_url):
    async with Journals.open(log_url) as others:
        yield others


@pytest.fixture
def rival(others, journal):
    return lambda *_: others[journal.key].append([2])


@pytest.mark.parametrize(
    ("check", "write", "key"),
    [
        (check_by_update, append, None),
        (check_by_block, append, "request"),
        (check_by_block, update, None),
        (check_by_update, update, "request"),
        (check_that_fails, append, None),
        (check_by_block, append_after_a_repetition, None),
    ],
)
async def test_change_between_a_check_and_a_write_is_a_conflict(journals, journal, rival, *, check, write, key):
    await journal.append([1], event_ids=["first"])

    with pytest.raises(Conflict) as raised:
        await run(journals, journal, check, rival, write, key=key)

    assert (raised.value.expected.seq_nr, raised.value.actual) == (1, 2)
    assert await journals.parts.log.end(await journals.parts.log.partition_of(journal.key)) == 2
    await run(journals, journal, check, write, key=key)
    assert await events(journal) == [1, 2, 10]


async def test_check_of_a_queued_append_is_covered_too(journals, journal, rival):
    with pytest.raises(Conflict):
        await run(journals, journal, append, check_by_block, rival)

    assert await events(journal) == [2]


async def test_every_load_counts_although_a_purge_restores_the_first_state(journals, journal, others, rival):
    def purge(*_):
        return others[journal.key].purge()

    with pytest.raises(Conflict):
        await run(journals, journal, check_by_block, rival, check_by_block, purge, append)


async def test_direct_append_is_not_renumbered_past_a_change(journals, journal, others):
    def rival(*_):  # the broker renumbers only past other direct appends
        return run(others, others[journal.key], append)

    await run(journals, journal, append)  # the writer now has the broker's log token, and trusts its cached state

    with pytest.raises(Conflict):
        await run(journals, journal, check_by_block, rival, append)

    assert await events(journal) == [10, 10]


async def test_change_during_the_commit_is_a_conflict(journals, journal, topic, rival):
    async def append_with_number(transaction, _):  # its own condition holds after the rival's event too
        transaction.append(journal, [Envelope(10, seq_nr=3)])
        transaction.append(journals[topic, "other"], [1], event_ids=["needs a Kafka transaction"])
        after_next_call(journals.parts.log.transactions, "wait_until_stable", rival)

    await journal.append([1])

    with pytest.raises(Conflict):
        await run(journals, journal, check_by_block, append_with_number)

    assert await events(journal) == [1, 2]


@pytest.mark.parametrize("expect", [ANY, EXISTS, 1], ids=str)
async def test_explicit_expectation_replaces_the_check(journals, journal, rival, expect):
    async with journals.transaction() as transaction:
        await check_by_block(transaction, journal)
        await rival()
        transaction.append(journal, [10], expect)

    assert await events(journal) == [2, 10]


async def test_entity_that_is_only_read_is_not_checked(journals, journal, topic, rival):
    async with journals.transaction() as transaction:
        await check_by_block(transaction, journal)
        await rival()
        transaction.append(journals[topic, "other"], [10])

    assert await events(journals[topic, "other"]) == [10]


async def test_repeated_block_gets_its_first_result_after_a_change(journals, journal, rival):
    await run(journals, journal, check_by_block, append, key="request")
    await run(journals, journal, check_by_block, rival, append, key="request")

    assert await events(journal) == [10, 2]


def test_blocking_transaction_and_saga_check_their_loads(log_url, topic):
    def copy_total(_event, transaction):
        total = transaction.update(journal, int, add, lambda _: None).state
        if total < 2:
            others[journal.original.key].append([1])
        transaction.append(journal, [total])

    with Journals.open_sync(log_url) as journals, Journals.open_sync(log_url) as others:
        journal = journals[f"{topic}-totals", 1]
        with pytest.raises(Conflict), journals.transaction() as transaction:
            copy_total(None, transaction)

        journals[topic, 1].append(["copy"])
        journals.projection(topic, topic, copy_total, attempts=1).run(follow=False)

        assert [record.event for record in journal.read()] == [1, 1, 2]
