"""Listing ids, reading backwards and reading by tag. PostgreSQL and Cassandra run the model in tests/peers."""

from types import SimpleNamespace

import pytest

from exactlog.core.journal.events import Event
from exactlog.core.journal.keys import SEQ_NR_MAX
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import NO_STREAM, Envelope, HeadLost, JournalDeleted, JournalInputError, Journals
from exactlog.journal.read import backwards
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.store_url import journal_store
from exactlog.testing.journal_store_contract.action_script import ActionScript
from tests.compatibility.test_custom_store import RELEASED_METHODS
from tests.support.journal_queries import check_queries_at_every_lag, replicate


async def listed(items):
    return [item async for item in items]


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(6))
async def test_queries_on_sqlite_match_the_model_at_every_lag(tmp_path, seed):
    async with journal_store(f"sqlite:{tmp_path / 'journals.db'}") as store:
        await check_queries_at_every_lag(store, seed=seed)


async def test_queries_on_a_store_with_only_the_released_methods_match_the_model():
    complete = MemoryJournalStore()
    store = SimpleNamespace(**{name: getattr(complete, name) for name in RELEASED_METHODS})
    await check_queries_at_every_lag(store, seed=7)


async def test_queries_ignore_appends_that_lost_a_race_or_reuse_a_number(journals, journal, topic):
    await journal.append([Envelope("won", {"red"})])
    script, red = ActionScript(journal.key), frozenset({"red"})
    for record in (
        script.append(events=[Event(2, None, red)], expect=NO_STREAM),
        script.append(events=[Event(1, None, red)]),
    ):
        await journals.parts.log.write(journal.key, TopicPartition(topic, 0), record.action)
    await journals[topic, "only-marked"].mark("m")

    assert [event.record.offset for event in await listed(journals.read_tagged(topic, "red"))] == [0]
    assert await listed(journals.ids(topic)) == [journal.key.id]


async def test_queries_of_a_missing_topic_are_empty_and_wrong_arguments_are_rejected(journals, topic):
    assert await listed(journals.ids("missing")) == await listed(journals.read_tagged("missing", "red")) == []
    for query in (journals.ids("order*"), journals.read_tagged(topic, ["red"])):
        with pytest.raises(JournalInputError):
            await listed(query)


async def test_queries_fail_if_unreplicated_records_were_deleted(journals, journal, topic):
    await journal.append([Envelope(1, {"red"})])
    await journals[topic, "other"].append([2])
    await journals.parts.client.delete_records({TopicPartition(topic, 0): 1})

    for query in (journals.ids(topic), journals.read_tagged(topic, "red")):
        with pytest.raises(HeadLost):
            await listed(query)


@pytest.mark.parametrize("replicated_to", [0, 2, 3])
async def test_backwards_read_crosses_huge_gaps_with_a_small_buffer(
    journals, journal, topic, monkeypatch, replicated_to
):
    monkeypatch.setattr(backwards, "WINDOW_ROWS_MAX", 8)
    runs = [range(1, 41), range(10**6, 10**6 + 20), range(SEQ_NR_MAX - 1, SEQ_NR_MAX + 1)]
    for run in runs:
        await journal.append([Envelope(None, seq_nr=number) for number in run])
    await replicate(journals, TopicPartition(topic, 0), replicated_to)

    numbers = [number for run in runs for number in run]
    assert [record.seq_nr async for record in journal.read(backwards=True)] == numbers[::-1]
    assert [record.seq_nr async for record in journal.read(39, 10**6, backwards=True)] == [10**6, 40, 39]


async def test_backwards_read_fails_if_the_rest_is_purged_meanwhile(journals, journal, topic):
    await journal.append(list(range(100)))
    await replicate(journals, TopicPartition(topic, 0), 1)
    records = journal.read(backwards=True)
    assert (await anext(records)).seq_nr == 100
    await journal.purge()
    await journal.append(list(range(100)))
    await replicate(journals, TopicPartition(topic, 0), 3)

    with pytest.raises(JournalDeleted):
        await listed(records)


def test_blocking_api_has_the_queries(log_url, topic):
    with Journals.open_sync(log_url) as journals:
        journals[topic, "a"].append([1, Envelope(2, {"red"})])

        assert list(journals.ids(topic)) == ["a"]
        assert [(event.key_id, event.record.event) for event in journals.read_tagged(topic, "red")] == [("a", 2)]
        assert [record.event for record in journals[topic, "a"].read(backwards=True)] == [2, 1]
