"""A transaction with an idempotency key commits whole, repeats whole, or raises."""

import asyncio
from contextlib import AsyncExitStack, suppress
from operator import add
from pathlib import Path

import pytest

from exactlog.client import TopicPartition
from exactlog.journal import AlreadyCommitted, Conflict, EventIdReused, JournalInputError, Journals
from tests.unit.journal.test_idempotency import events_of, never, result


async def by_update(transaction, journal, cents):
    def decide(balance):
        assert balance + cents >= 0
        return [cents]

    return await transaction.update(journal, int, add, decide)


async def by_block(transaction, journal, cents):
    async with transaction.for_writing(journal, int, add) as entity:
        assert entity.state + cents >= 0
        entity.append(cents)
    return entity


async def by_append(transaction, journal, cents):
    return transaction.append(journal, [cents])


@pytest.fixture(
    params=[
        (by_update, by_update),
        (by_block, by_block),
        (by_append, by_append),
        (by_update, by_append),
        (by_append, by_update),
    ],
    ids=lambda ways: "-".join(way.__name__ for way in ways),
)
async def transfer(request, journals, topic):
    async def run(payer, payee, journals=journals):
        withdraw, deposit = request.param
        while True:
            with suppress(Conflict):
                async with journals.transaction(idempotency_key="k") as transaction:
                    source = await withdraw(transaction, journals[topic, payer], -100)
                    target = await deposit(transaction, journals[topic, payee], 100)
                return source.appended, target.appended

    for name in "abc":
        await journals[topic, name].append([100])
    return run


async def test_transfer_repeats_whole_and_other_writes_with_its_key_raise(transfer, journals, topic):
    first = await transfer("a", "b")
    assert [each.seq_nr for each in first] == [2, 2]
    assert await transfer("a", "b") == first
    for payer, payee in ("ad", "cb", "aa", "ba"):
        with pytest.raises(EventIdReused):
            await transfer(payer, payee)
    assert await transfer("c", "c") == await transfer("c", "c")
    with pytest.raises(EventIdReused):  # each has the key from another transaction
        await transfer("a", "c")
    assert [await events_of(journals[topic, name]) for name in "abcd"] == [
        [100, -100],
        [100, 100],
        [100, -100, 100],
        [],
    ]
    assert [record.headers async for record in journals[topic, "b"].read()] == [{}, {}]


async def test_concurrent_attempts_commit_once(transfer, journals, topic, log_url):
    async with AsyncExitStack() as stack:
        others = [await stack.enter_async_context(Journals.open(log_url)) for _ in range(3)]
        results = await asyncio.gather(*(transfer("a", "b", each) for each in others * 2))
    assert results == results[:1] * 6
    assert [await events_of(journals[topic, name]) for name in "ab"] == [[100, -100], [100, 100]]


async def test_repetition_decides_no_update_that_was_empty_and_commits_its_offsets(journals, topic):
    stamp = (Path(__file__).parents[2] / "compatibility" / "transaction_key_1.txt").read_text().strip()
    first = await journals[topic, "ann"].append([1, 2], headers={"exactlog.transaction-key": stamp})
    offsets = {TopicPartition(topic, 0): 1}
    async with journals.transaction(idempotency_key="request-18") as transaction:
        ann = await transaction.update(journals[topic, "ann"], int, add, never)
        ben = await transaction.update(journals[topic, "ben"], int, add, never)
        transaction.commit_offsets(topic, offsets)
    assert [result(ann), result(ben)] == [(3, 2, (1, 2), first), (0, None, (), None)]
    assert (await journals.parts.client.list_committed_offsets(topic)).keys() == offsets.keys()


@pytest.mark.parametrize("identity", [{"idempotency_key": "own"}, {"event_ids": ["own"]}])
async def test_block_that_would_leave_out_one_write_raises(journals, topic, identity):
    async def write(key, *others):
        async with journals.transaction(idempotency_key=key) as transaction:
            transaction.append(journals[topic, "a"], [1], **identity)
            for name in others:
                transaction.append(journals[topic, name], [1])

    await write(None)
    await write("k")
    with pytest.raises(EventIdReused):
        await write("k", "b")
    assert [await journals[topic, name].pointer() for name in "ab"] == [1, None]


def test_keys_of_single_writes_warn_only_if_a_part_commits(log_url, topic):
    def write(payee):
        with journals.transaction() as transaction:
            transaction.update(journals[topic, "a"], int, add, lambda _: [-1], idempotency_key="k")
            pending = transaction.append(journals[topic, payee], [1], idempotency_key="k")
        return pending.appended

    with Journals.open_sync(log_url) as journals:
        assert write("b") == write("b")
        with pytest.warns(RuntimeWarning, match=r"journals.transaction\(idempotency_key="):
            write("c")
        assert [journals[topic, name].pointer() for name in "abc"] == [1, 1, 1]
        with pytest.raises(JournalInputError), journals.transaction(idempotency_key=""):
            pass


async def test_saga_writes_an_append_with_a_key_once(journals, journal, topic):
    def handle(_, transaction):
        transaction.append(output, [10], idempotency_key="welcome")
        transaction.update(output, int, add, lambda total: [total])

    output = journals[f"out-{topic}", "a"]
    for events in ([1, 2], [3]):
        await journal.append(events)
        await journals.projection(topic, topic, handle).run(follow=False)
    assert await events_of(output) == [10, 10, 20, 40]


def charge(balance):
    if balance == -2:
        raise PermissionError("closed")
    if balance < 100:
        raise ValueError("frozen" if balance == -1 else "too low")
    return [-100] if balance < 1000 else []


@pytest.mark.parametrize("is_key_found_first", [True, False])
@pytest.mark.parametrize("has_block", [True, False])
async def test_caught_error_is_repeated_or_the_commit_is_reported(journals, topic, is_key_found_first, has_block):
    async def checkout():
        async with journals.transaction(idempotency_key="k") as transaction:
            if is_key_found_first:
                await by_update(transaction, order, 1)
            try:
                if has_block:
                    async with transaction.for_writing(wallet, int, add) as entity:
                        entity.append(*charge(entity.state))
                else:
                    await transaction.update(wallet, int, add, charge)
                outcome = "paid"
            except ValueError as error:
                outcome = str(error)
            pending = transaction.append(order, [0])
        return outcome, pending.appended

    order, wallet = journals[topic, "order"], journals[topic, "wallet"]
    first = await checkout()
    await wallet.append([50])
    assert await checkout() == first == ("too low", first[1])
    for change in (-51, 101, 900):  # `charge` has another message, then events, and then neither
        await wallet.append([change])
        with pytest.raises(AlreadyCommitted):
            await checkout()
    assert await events_of(wallet) == [50, -51, 101, 900]
    assert [record.headers async for record in order.read()] == [{}] * first[1].seq_nr


@pytest.mark.parametrize(("balance", "caught"), [(100, ValueError), (100, Exception), (-2, ValueError)])
def test_stored_caught_error_keeps_a_blocking_repetition_out_of_the_other_branch(log_url, topic, balance, caught):
    def repeat():
        with journals.transaction(idempotency_key="request-18") as transaction:
            transaction.update(journals[topic, "ann"], int, add, never)
            with suppress(caught):
                transaction.update(journals[topic, "ben"], int, add, charge)
                pytest.fail("the payment was declined")

    fixtures = Path(__file__).parents[2] / "compatibility"
    headers = {
        f"exactlog.transaction-{name}": (fixtures / f"transaction_{name}_1.txt").read_text().strip()
        for name in ("key", "errors")
    }
    with Journals.open_sync(log_url) as journals:
        journals[topic, "ann"].append([1], headers=headers)
        repeat()
        journals[topic, "ben"].append([balance])
        with pytest.raises(AlreadyCommitted):
            repeat()


async def test_block_that_caught_an_error_and_committed_nothing_runs_afresh(journals, journal):
    for _ in range(2):
        await journal.append([50])
        async with journals.transaction(idempotency_key="k") as transaction:
            with suppress(ValueError):
                await transaction.update(journal, int, add, charge)
    assert await events_of(journal) == [50, 50, -100]
