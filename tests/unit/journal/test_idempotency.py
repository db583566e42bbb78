"""A repeated command returns its first result, and is not decided again."""

from operator import add
from uuid import uuid4

import pytest

from exactlog.journal import Conflict, EventIdReused, JournalInputError, Journals
from exactlog.journal.append import index_cache
from tests.unit.journal.replicating import pointer_at, replicating

IDENTITIES = [{"idempotency_key": "request"}, {"event_ids": ["a", "b"]}]


def never(_):
    raise AssertionError("a stored command was decided again")


def result(entity):
    return entity.state, entity.seq_nr, entity.events, entity.appended


async def events_of(journal):
    return [record.event async for record in journal.read()]


@pytest.fixture
async def other(log_url, store):
    async with Journals.open(log_url, store=store) as journals:
        yield journals


@pytest.mark.parametrize("bytes_max", [1, index_cache.SMALL_BYTES_MAX])
@pytest.mark.parametrize("identity", IDENTITIES)
async def test_retry_returns_the_first_result_in_any_process(
    *, journals, journal, other, topic, identity, bytes_max, monkeypatch
):
    monkeypatch.setattr(index_cache, "SMALL_BYTES_MAX", bytes_max)
    await journal.append([1])
    first = await journal.update(int, add, lambda _: [2, 3], snapshot_every=1, **identity)
    await journal.update(int, add, lambda _: [10], snapshot_every=1)
    assert (await journals[topic, "another"].update(int, add, lambda _: [4, 4], **identity)).state == 8

    for each in (journal, other[journal.key]):
        assert result(await each.update(int, add, never, **identity)) == (6, 3, (2, 3), first.appended)
    assert await events_of(journal) == [1, 2, 3, 10]


async def test_key_survives_replication_and_a_copy_and_is_not_a_header(journal, other, log_url, store, topic):
    key = uuid4()
    await journal.update(int, add, lambda _: [5], idempotency_key=key, headers={"by": "ann"}, event_ids=["x"])
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, 0)
    await other.copy(topic, f"copy-{topic}")
    for name in (topic, f"copy-{topic}"):
        assert (await other[name, journal.key.id].update(int, add, never, idempotency_key=str(key))).state == 5
    assert [(each.headers, each.event_id) async for each in journal.read()] == [({"by": "ann"}, "x")]


@pytest.mark.parametrize("identity", IDENTITIES)
async def test_loser_of_two_concurrent_attempts_gets_the_winners_result(journal, other, identity):
    async def decide(_):
        winners.append(await other[journal.key].update(int, add, lambda _: [1, 2], **identity))
        return [7, 7]

    winners = []
    loser = await journal.update(int, add, decide, **identity)
    assert [result(loser)] == list(map(result, winners))
    assert await events_of(journal) == [1, 2]


async def test_key_is_free_after_an_empty_decision_and_after_a_purge(journal):
    await journal.update(int, add, lambda _: None, idempotency_key="k")
    assert (await journal.update(int, add, lambda _: [1], idempotency_key="k")).state == 1
    await journal.purge()
    await journal.append([5])
    assert (await journal.update(int, add, lambda _: [2], idempotency_key="k")).state == 7


async def test_retry_has_the_current_state_if_deleted_events_hide_the_first(journal, other):
    await journal.append([1])
    first = await journal.update(int, add, lambda _: [2], idempotency_key="k")
    await journal.update(int, add, lambda _: [4], snapshot_every=1)
    await journal.delete(1)
    assert result(await other[journal.key].update(int, add, never, idempotency_key="k")) == (7, 3, (2,), first.appended)


async def test_append_and_partly_known_ids_still_raise(journal):
    await journal.update(int, add, lambda _: [1], event_ids=["a"])
    with pytest.raises(EventIdReused):
        await journal.append([2], event_ids=["a"])
    with pytest.raises(EventIdReused):
        await journal.update(int, add, lambda _: [1, 2], event_ids=["a", "b"])


@pytest.mark.parametrize("key", ["", b"k", ["k"]])
async def test_invalid_key_is_rejected(journal, key):
    with pytest.raises(JournalInputError):
        await journal.update(int, add, never, idempotency_key=key)


def test_repeated_blocking_transaction_writes_once_and_rejects_a_write_without_a_key(log_url, topic):
    def transfer(payee_key):
        with journals.transaction() as transaction:
            first = transaction.update(payer, int, add, lambda _: [-5], idempotency_key="k", snapshot_every=1)
            again = transaction.update(payer, int, add, never, idempotency_key="k")
            transaction.update(payee, int, add, lambda _: [5], idempotency_key=payee_key)
        assert (again.state, again.appended) == (-5, first.appended)
        return result(first)

    with Journals.open_sync(log_url) as journals:
        payer, payee = journals[topic, "a"], journals[topic, "b"]
        with pytest.warns(RuntimeWarning, match=r"transaction\(idempotency_key"):
            first = transfer("k")
        assert first == transfer("k") == result(payer.update(int, add, never, idempotency_key="k"))
        with pytest.raises(EventIdReused):
            transfer(None)
        assert (payer.pointer(), payee.pointer(), payer.latest_snapshot().state) == (1, 1, -5)


@pytest.mark.parametrize("identity", IDENTITIES)
async def test_transaction_that_loses_to_the_same_command_gets_a_conflict(journals, journal, other, identity):
    async def decide(_):
        await other[journal.key].update(int, add, lambda _: [1, 2], **identity)
        return [7, 7]

    with pytest.raises(Conflict):
        async with journals.transaction() as transaction:
            await transaction.update(journal, int, add, decide, **identity)
    assert await events_of(journal) == [1, 2]
