"""A call that is almost right raises an error, instead of doing something else."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import NamedTuple

import pytest

from exactlog.core.model.ids import TopicPartition
from exactlog.journal import (
    Envelope,
    JournalError,
    JournalInputError,
    Journals,
    JournalSettings,
    LogPosition,
    Snapshot,
    TypedEvents,
)
from exactlog.journal.operations import JournalTransaction


@dataclass
class Event:
    pass


@dataclass
class Deposited(Event):
    amount: int


@dataclass
class Unlisted:
    amount: int


class Pair(NamedTuple):
    left: str
    right: str


def collect(state, event):
    return [*state, event]


async def collect_later(state, event):
    return collect(state, event)


async def events_of(journal):
    return [record.event async for record in journal.read()]


@pytest.fixture
async def journals(log_url, store):
    async with Journals.open(log_url, store=store, events=[Deposited]) as opened:
        yield opened


@pytest.mark.parametrize(
    "argument", [[1, 2], (1, 2), {1, 2}, iter([1, 2]), Unlisted(1)], ids=lambda one: type(one).__name__
)
async def test_entity_rejects_a_collection_or_an_unlisted_class(journal, argument):
    async with journal.for_writing(list, collect) as entity:
        with pytest.raises(JournalInputError):
            entity.append(0, argument)
        entity.append(Envelope([1, 2]), Deposited(3))

    assert await events_of(journal) == [[1, 2], Deposited(3)]


async def test_entity_appends_an_event_as_it_was_when_it_was_queued(journal):
    event = {"count": 0}
    async with journal.for_writing(list, collect) as entity:
        for event["count"] in (1, 2):
            entity.append(event)

    assert await events_of(journal) == [{"count": 1}, {"count": 2}]


async def test_write_after_its_block_is_rejected(journals, journal, topic):
    async with journal.for_writing(list, collect) as entity, journals.transaction() as transaction:
        pass

    with pytest.raises(JournalInputError):
        entity.append(1)
    with pytest.raises(JournalInputError):
        transaction.append(journal, [1])
    with pytest.raises(JournalInputError):
        transaction.commit_offsets("group", {TopicPartition(topic, 0): 1})


async def test_transaction_is_never_committed_twice(journals, journal):
    async with journals.transaction() as transaction:
        transaction.append(journal, [1])
        with pytest.raises(JournalInputError):
            await journals.commit(transaction)
    collected = JournalTransaction()
    collected.append(journal, [2])
    await journals.commit(collected)
    with pytest.raises(JournalInputError):
        await journals.commit(collected)
    with pytest.raises(JournalInputError):
        collected.append(journal, [3])

    assert await events_of(journal) == [1, 2]


async def test_transaction_rejects_a_journal_of_another_log(journals, journal, topic):
    async with Journals.open("memory:") as other, journals.transaction() as transaction:
        for wrong in (other[topic, "order-7"], (topic, "order-7")):
            with pytest.raises(JournalInputError):
                transaction.append(wrong, [1])

    assert await journal.pointer() is None


MISTAKES = {
    "a set of events": lambda journals, journal: journal.append({"a", "b"}),
    "a named tuple for a list": lambda journals, journal: journal.append(Pair("a", "b")),
    "a list in the list": lambda journals, journal: journal.append([[Deposited(1), Deposited(2)]]),
    "a class for an event": lambda journals, journal: journal.append([Deposited]),
    "a set of ids": lambda journals, journal: journal.append([1, 2], event_ids={"a", "b"}),
    "two ids for one event": lambda journals, journal: journal.append([Envelope(1, event_id="a")], event_ids=["b"]),
    "a negative time to live": lambda journals, journal: journal.append([1], expire_after=timedelta(days=-1)),
    "a state for initial": lambda journals, journal: journal.for_writing([], collect).__aenter__(),
    "an async evolve": lambda journals, journal: journal.for_writing(list, collect_later).__aenter__(),
    "a text for a revision": lambda journals, journal: journal.for_writing(list, collect, revision="2").__aenter__(),
    "seconds for a timestamp": lambda journals, journal: journal.latest_snapshot(to_timestamp=1.7e9),
    "a Snapshot for its state": lambda journals, journal: journal.snapshot(Snapshot(seq_nr=1, state=[1], timestamp=0)),
    "a list for a store": lambda journals, journal: journals.copy_snapshots(journal.key.topic, ["memory:"]),
    "a number for at_least": lambda journals, journal: anext(journal.read_replicated(at_least=1)),
    "at_least of another partition": lambda journals, journal: anext(
        journal.read_replicated(at_least=LogPosition(1, 0))
    ),
    "an empty transactional id": lambda journals, journal: journals.transaction("").__aenter__(),
    "a datetime for a date": lambda journals, journal: journals.purge_expired(today=datetime.now(UTC)),
    "a time to live without a unit": lambda journals, journal: journal.append(["x"], expire_after="30"),
    "a position past the end": lambda journals, journal: anext(journals.subscribe(journal.key.topic, 999)),
    "a pattern to purge": lambda journals, journal: journals.purge_expired(["journals*"]),
    "a pattern to subscribe to": lambda journals, journal: anext(journals.subscribe("journals*", follow=False)),
    "an unlisted type": lambda journals, journal: anext(journals.subscribe(journal.key.topic, types=[Unlisted])),
    "a name for a type": lambda journals, journal: anext(journals.subscribe(journal.key.topic, types=["Deposited"])),
    "a type for a list": lambda journals, journal: anext(journals.subscribe(journal.key.topic, types=Deposited)),
}


@pytest.mark.parametrize("call", MISTAKES.values(), ids=MISTAKES)
async def test_mistaken_call_is_rejected_and_writes_nothing(journals, journal, topic, call):
    await journal.append([0])

    with pytest.raises(JournalInputError):
        await call(journals, journal)
    assert await journals.parts.log.end(TopicPartition(topic, 0)) == 1


async def test_subscription_filters_on_a_base_class_a_union_or_a_plain_type(journals, journal, topic):
    await journal.append([Deposited(1), "text", {"a": 1}])

    async def subscribed(kind):
        return [one.record.event async for one in journals.subscribe(topic, types=[kind], follow=False)]

    assert await subscribed(Event) == [Deposited(1)]
    assert await subscribed(Deposited | dict) == [Deposited(1), {"a": 1}]


@pytest.mark.parametrize(
    "options",
    [
        {"events": Deposited},
        {"events": [Deposited(1)]},
        {"events": [Deposited | int]},
        {"events": TypedEvents},
        {"replicate": True},
        {"replicate": ["orders*"]},
        {"replicate": "orders,carts"},
        {"store": Path("journals.db")},
        {"settings": {"head_cache": False}},
        {"client_settings": {"sasl.username": "alice"}},
    ],
    ids=str,
)
async def test_open_rejects_a_mistaken_argument(log_url, options):
    with pytest.raises(JournalInputError):
        await Journals.open(log_url, **options).__aenter__()


@pytest.mark.parametrize(
    "options", [{"barrier": "mark"}, {"no_progress_ms": timedelta(1)}, {"append_attempts_max": 0}], ids=str
)
def test_settings_reject_a_mistaken_value(options):
    with pytest.raises(JournalInputError):
        JournalSettings(**options)


async def test_journal_of_closed_journals_rejects_calls(log_url, topic):
    async with Journals.open(log_url) as journals:
        journal = journals[topic, "a"]
        await journal.append([1])

    with pytest.raises(JournalError, match="closed"):
        await journal.append([2])
