"""A transaction commits whole or not at all, at whichever point another writer gets in between."""

from functools import partial
from unittest.mock import patch

import pytest

from exactlog.client import ClientSettings, TopicPartition
from exactlog.client.wire import record_distributor
from exactlog.client.wire.transactional_producer import WireTransactionalProducer
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload
from exactlog.errors import UnavailableError
from exactlog.journal import Conflict, Envelope, Fenced, ForkedJournalError, Journals
from exactlog.journal.commit.transactor import Transaction, Transactor
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.unit.journal import rivals
from tests.unit.journal.interleaving import after_next_call
from tests.unit.journal.test_idempotency import events_of

journals = rivals.journals
others = rivals.others
rival = rivals.rival


@pytest.fixture
def before_writes(monkeypatch):
    """A list with the action, or None, that precedes each of the next writes of a Kafka transaction."""
    actions, produce = [], WireTransactionalProducer.produce

    async def delayed(*arguments, **options):
        if actions and (action := actions.pop(0)) is not None:
            await action()
        return await produce(*arguments, **options)

    monkeypatch.setattr(WireTransactionalProducer, "produce", delayed)
    return actions


async def write_event(process, key, text, seq_nr):
    """Write an append without waiting for its outcome, which an open transaction would delay."""
    append = new_append([NewEvent(TextPayload(text))], last_seq_nr=seq_nr - 1)
    await process.parts.log.write(key, TopicPartition(key.topic, 0), append)


async def commit(process, *appends):
    async with process.transaction() as transaction:
        pending = [transaction.append(*each) for each in appends]
    return [each.appended.seq_nr for each in pending]


# --- Kafka transactions -----------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("transactions_only")
async def test_append_between_load_and_write_aborts_the_whole_transaction(journals, journal, rival, before_writes):
    payee = journals[journal.key.topic, "payee"]
    await journal.append([100])
    before_writes.append(partial(rival.append, [-70]))

    with pytest.raises(Conflict):
        await commit(journals, (journal, [-100], 1), (payee, [100]))

    assert (await events_of(rival), await events_of(payee)) == ([100, -70], [])


async def test_append_between_mark_and_write_does_not_displace_the_transaction(
    journals, journal, others, rival, before_writes
):
    await commit(journals, (journal, ["direct"]))  # after a direct append, a retry begins with a mark
    before_writes += [partial(rival.append, ["first"]), None, partial(write_event, others, journal.key, "second", 3)]

    async with journals.transaction() as transaction:
        pending = transaction.append(journal, ["own"], event_ids=["own"])

    assert await events_of(rival) == ["direct", "first", "second", "own"]
    assert pending.appended.seq_nr == 4


@pytest.mark.usefixtures("transactions_only")
async def test_append_between_two_batches_does_not_displace_the_transaction(log_url, others, rival, topic):
    async with Journals.open(log_url, client_settings=ClientSettings(batch_bytes_max=1)) as journals:
        after_next_call(record_distributor, "_produce_or_halve", partial(write_event, others, rival.key, "other", 1))

        assert await commit(journals, (journals[topic, "a"], ["own"]), (journals[rival.key], ["own"])) == [1, 2]

    assert await events_of(rival) == ["other", "own"]


@pytest.mark.usefixtures("transactions_only")
async def test_commit_that_is_reported_as_failed_is_not_completed_in_the_background(journals, journal, rival):
    with (
        patch.object(WireTransactionalProducer, "_send_end", side_effect=UnavailableError("down")),
        pytest.raises(UnavailableError),
    ):
        await commit(journals, (journal, [1]))

    assert await events_of(rival) == []


async def test_held_id_is_not_taken_back_after_it_has_expired():
    """Another worker may have used the id before it expired, which no request can show any more."""
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True}) as broker:
        async with Journals.open(broker.bootstrap_servers) as journals:
            journal, transactor, transaction = journals["output", 1], Transactor(journals.parts), Transaction()
            transaction.add(journal.key, journal.draft([1]))
            await transactor.hold("worker")
            broker.clock.advance_ms(8 * 24 * 3_600_000)

            for _ in range(2):
                with pytest.raises(Fenced):
                    await transactor.execute(transaction, "worker")

            assert await journal.pointer() is None


# --- direct appends ---------------------------------------------------------------------------------------------------


@pytest.fixture
async def outdated(journals, journal, others, rival):
    """A journal with two events, of which its own process knows only the first."""
    await commit(journals, (journal, ["first"]))
    await commit(others, (rival, ["second"]))
    return journal


async def test_outdated_state_causes_no_conflict(journals, outdated):
    assert await commit(journals, (outdated, ["third"], 2)) == [3]


async def test_renumbered_append_returns_its_stored_number(journals, outdated):
    assert await commit(journals, (outdated, ["third"])) == [3]
    assert await events_of(outdated) == ["first", "second", "third"]


@pytest.mark.parametrize(
    ("append", "error"), [((["late"], 1), Conflict), (([Envelope("late", seq_nr=2)],), ForkedJournalError)]
)
async def test_append_with_an_expectation_or_a_number_is_not_renumbered(journals, outdated, rival, append, error):
    with pytest.raises(error):
        await commit(journals, (outdated, *append))

    assert await events_of(rival) == ["first", "second"]
