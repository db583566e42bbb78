"""A handler writes entities exactly once, and contention does not fail its event."""

import itertools
from operator import add

import pytest

from exactlog.client import NewRecord
from exactlog.core.journal.projection_format import set_aside_key
from exactlog.journal import ANY, NO_STREAM, Appended, JournalInputError, Journals, ProjectionFailed
from exactlog.journal.projections import partition_worker
from exactlog.journal.projections.conflicts import REPORTED_FROM


@pytest.fixture
def blocking(log_url):
    with Journals.open_sync(log_url) as journals:
        yield journals


def plain_update(transaction, journal):
    transaction.update(journal, int, max, lambda last: [last + 1])


def plain_block(transaction, journal):
    with transaction.for_writing(journal, int, max) as entity:
        entity.append(entity.state + 1)


async def async_update(transaction, journal):
    await transaction.update(journal, int, max, lambda last: [last + 1])


async def async_block(transaction, journal):
    async with transaction.for_writing(journal, int, max) as entity:
        entity.append(entity.state + 1)


@pytest.mark.parametrize("steps_max", [2, partition_worker._BATCH_STEPS_MAX])
@pytest.mark.parametrize("write", [plain_update, plain_block, async_update, async_block])
def test_repeated_batch_writes_once_and_reads_its_own_appends(blocking, topic, write, steps_max, monkeypatch):
    def handle(event, transaction):
        if event.record.seq_nr == 4 and failures:
            raise failures.pop()
        return write(transaction, stock)

    monkeypatch.setattr(partition_worker, "_BATCH_STEPS_MAX", steps_max)
    failures = [ConnectionError()]
    stock = blocking[f"stock-{topic}", "lamp"]
    blocking[topic, "order"].append([0] * 5)
    blocking.projection(topic, topic, handle).run(follow=False)
    assert [record.event for record in stock.read()] == [1, 2, 3, 4, 5]


async def test_contention_is_not_counted_as_an_attempt(journals, journal, blocking, topic):
    def handle(_, transaction):
        plain_update(transaction, stock)
        if rivals:
            blocking[stock.key].append([rivals.pop()])

    rivals = [30, 20, 10]
    stock = journals[f"stock-{topic}", "lamp"]
    await journal.append([0])
    await journals.projection(topic, topic, handle, attempts=1).run(follow=False)
    assert [record.event async for record in stock.read()] == [10, 20, 30, 31]


async def test_handler_that_keeps_losing_is_reported_until_it_takes_the_way_out(journals, journal, blocking, caplog):
    def handle(_, transaction):
        attempt = next(attempts)
        if attempt >= REPORTED_FROM - 1:
            problems.append(observer.status()[0].problem)
        transaction.update(stock, int, add, lambda _: [])
        blocking[stock.key].append([0])
        transaction.append(stock, [1], **({"expect": ANY} if attempt > REPORTED_FROM else {}))

    topic, attempts, problems = journal.key.topic, itertools.count(), []
    stock, observer = journals[f"stock-{topic}", "lamp"], blocking.projection(topic, topic, handle)
    await journal.append([0])

    await journals.projection(topic, topic, handle, attempts=1).run(follow=False)

    assert [problem and "expect=ANY" in problem for problem in problems] == [None, True, True]
    assert [each.levelname for each in caplog.records if "expect=ANY" in each.message] == ["WARNING"]
    assert [(status.offset_lag, status.problem) for status in observer.status()] == [(0, None)]
    assert sum([record.event async for record in stock.read()]) == 1


async def test_wrong_expectation_is_set_aside(journals, journal, topic):
    stock = journals[f"stock-{topic}", "lamp"]
    await journal.append([0, 0])
    saga = journals.projection(topic, topic, lambda _, out: out.append(stock, [1], NO_STREAM), on_error="set_aside")
    await saga.run(follow=False)
    assert [(each.seq_nr, each.error) for each in (await saga.status())[0].set_aside] == [(2, "Conflict")]


def test_key_drops_duplicate_events_but_not_the_handlers_other_writes(blocking, topic):
    def handle(event, transaction):
        transaction.update(stock, int, add, lambda _: [1], idempotency_key=event.record.event)
        transaction.append(audit, [1])

    stock, audit = blocking[f"stock-{topic}", "lamp"], blocking[f"stock-{topic}", "audit"]
    for _ in range(2):
        blocking[topic, "order"].append(["a", "a", "b"])
        blocking.projection(topic, topic, handle).run(follow=False)
    assert (stock.pointer(), audit.pointer()) == (2, 6)


@pytest.mark.parametrize("way", ["update", "append", "transaction"])
async def test_write_outside_the_transaction_fails_before_it_writes(journals, journal, topic, view, way):
    async def handle(*_):
        if way == "transaction":
            async with journals.transaction() as own:
                own.append(stock, [1])
        else:
            await (stock.append([1]) if way == "append" else stock.update(int, add, lambda _: [1]))

    stock = journals[f"stock-{topic}", "lamp"]
    await journal.append([0])
    with pytest.raises(ProjectionFailed) as failed:
        await view.projection(journals, topic, handle, attempts=1).run(follow=False)
    assert failed.value.event.error == "JournalInputError"
    assert await stock.pointer() is None


async def test_write_outside_the_transaction_passes_if_it_is_safe_to_repeat(journals, journal, topic, view):
    async def handle(*_):
        await stock.purge()
        await stock.update(int, add, lambda _: [1], idempotency_key="k")

    stock = journals[f"stock-{topic}", "lamp"]
    await journal.append([0])
    await view.projection(journals, topic, handle).run(follow=False)
    assert await stock.pointer() == 1


async def test_wait_for_rejects_an_append_to_another_topic(journals, journal, topic, sqlite_view):
    other = journals[f"other-{topic}", "a"]
    entities = [await other.update(int, add, lambda _: [1], idempotency_key="k") for _ in range(2)]
    async with journals.transaction() as transaction:
        pending = transaction.append(other, [1])
    appended = await journal.append([1])
    projection = sqlite_view.projection(journals, topic)
    await projection.run(follow=False)

    for write in (*entities, pending):
        with pytest.raises(JournalInputError):
            await projection.wait_for(write.appended)
    assert appended == Appended(1, 0, 0)
    await projection.wait_for(Appended(1, 0, 0))


async def test_update_without_await_fails_the_block_and_the_handler(journals, journal, topic):
    async def pay(_, transaction):
        forgotten.append(transaction.update(journal, int, add, lambda _: [-1]))
        transaction.append(payee, [1])

    forgotten = []
    payee = journals[f"payees-{topic}", "ben"]
    await journal.append([1])
    with pytest.raises(JournalInputError):
        async with journals.transaction() as transaction:
            await pay(None, transaction)
    with pytest.raises(ProjectionFailed):
        await journals.projection(topic, topic, pay, attempts=1).run(follow=False)
    for update in forgotten:
        update.close()
    assert await payee.pointer() is None


async def test_status_waits_for_a_pending_marker_in_the_positions(journals, journal, topic, monkeypatch):
    async def commit_and_check(*arguments):
        monkeypatch.undo()
        await producer.commit()
        return await transactions.is_stable(*arguments)

    await journal.append([1])
    saga = journals.projection(topic, topic, lambda *_: 1 / 0, on_error="set_aside", attempts=1)
    await saga.run(follow=False)
    (failed,) = (await saga.status())[0].set_aside
    producer = journals.parts.client.transactional_producer(topic)
    await producer.init()
    await producer.begin()
    await producer.produce(f"__projection-{topic}", [NewRecord(None, set_aside_key(failed).encode())], partition=0)
    transactions = journals.parts.log.transactions
    monkeypatch.setattr(transactions, "is_stable", commit_and_check)
    assert not (await saga.status())[0].set_aside
