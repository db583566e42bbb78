"""Subscriptions and queries stay right when a trim, a delete or a purge comes between two of their reads."""

from contextlib import aclosing

import pytest

from exactlog.client import TopicPartition
from exactlog.client.ports import ClientSettings
from exactlog.errors import Conflict, HeadLost
from exactlog.journal import Envelope, Journals, JournalSettings
from tests.unit.journal.interleaving import after_next_call, replicate, trim
from tests.unit.journal.scans.raw_actions import fillers, write


@pytest.fixture
async def journals(log_url, store):
    """Yield journals that fetch one batch at a time and have no cache, so that they notice every trim."""
    settings, fetches = JournalSettings(head_cache=False), ClientSettings(fetch_bytes_max=1)
    async with Journals.open(log_url, store=store, settings=settings, client_settings=fetches) as journals:
        yield journals


async def next_event(events):
    return (await anext(events)).record.event


async def append_in_kafka_transaction(journals, topic, event):
    async with journals.transaction() as transaction:
        transaction.append(journals[topic, "a"], [event])
        transaction.append(journals[f"other-{topic}", "a"], [event])


async def tagged(journals, topic):
    return [found.record.event async for found in journals.read_tagged(topic, "tag")]


async def ids(journals, topic):
    return sorted([key_id async for key_id in journals.ids(topic)])


# --- subscriptions ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("plain_appends", [0, 5])
async def test_subscription_delivers_a_transaction_after_the_previous_marker_is_trimmed(journals, topic, plain_appends):
    async with aclosing(journals.subscribe(topic)) as events:
        await append_in_kafka_transaction(journals, topic, "first")
        assert await next_event(events) == "first"
        for number in range(plain_appends):
            await journals[topic, "a"].append([number])
            assert await next_event(events) == number
        await trim(journals, topic)
        await append_in_kafka_transaction(journals, topic, "second")

        assert await next_event(events) == "second"


@pytest.mark.parametrize("purges", [False, True])
async def test_resumed_subscription_continues_after_the_first_trim(journals, topic, purges):
    await write(journals, topic, fillers(61))
    async with aclosing(journals.subscribe(topic, 60, erasures=True)) as events:
        await anext(events)
        await trim(journals, topic)
        journal = journals[topic, "other-0"]
        await (journal.purge(expect=1) if purges else journal.append(["next"]))

        assert (await anext(events)).position == 61


async def test_lookup_continues_when_its_pointer_is_trimmed(journals, topic):
    await write(journals, topic, fillers(5))
    await trim(journals, topic, 1)
    after_next_call(journals.parts.views, "stored", lambda: trim(journals, topic, 4))

    assert [event.position async for event in journals.subscribe(topic, 4, follow=False)] == [4]


async def test_lookup_continues_when_the_retained_actions_are_trimmed(journals, topic):
    await write(journals, topic, fillers(4))
    await journals[topic, "a"].append(["deleted"])
    await journals[topic, "a"].delete(1)
    await replicate(journals, topic)
    await trim(journals, topic, 1)

    async def trim_after_the_log_start_is_read():
        after_next_call(journals.parts.client, "describe_histories", lambda: trim(journals, topic, 4))

    after_next_call(journals.parts.views, "load", trim_after_the_log_start_is_read)

    assert [event.record.event async for event in journals.subscribe(topic, 4, follow=False)] == ["deleted"]


async def test_lookup_that_a_trim_overtakes_names_the_position_to_resume_at(journals, topic, journal):
    await journal.append(["trimmed"])
    await journal.append(["deleted"])
    await journal.delete(2)
    await replicate(journals, topic)
    await trim(journals, topic, 1)
    after_next_call(journals.parts.views, "load", lambda: trim(journals, topic))

    with pytest.raises(HeadLost) as raised:
        await anext(journals.subscribe(topic, 1))
    assert raised.value.hint.endswith("from_position=3")


async def test_subscription_still_knows_after_a_trim_that_an_append_failed(journals, topic, journal):
    await journal.append(["first"])
    await journal.append(["winner"], 1)
    async with aclosing(journals.subscribe(topic)) as events:
        assert [await next_event(events), await next_event(events)] == ["first", "winner"]
        await trim(journals, topic)
        await journals.parts.topics.verify(topic)  # notices the trim without waiting for the lease
        with pytest.raises(Conflict):
            await journal.append(["loser"], 1)
        await journal.delete(2)
        await journal.append(["last"])
        await replicate(journals, topic)

        assert await next_event(events) == "last"


@pytest.mark.parametrize(("position", "advice"), [(1, "from_position=2"), (4, "the last cursor")])
async def test_hint_of_a_real_loss_never_moves_a_subscription_back(journals, topic, position, advice):
    await write(journals, topic, fillers(5))
    await journals.parts.client.delete_records({TopicPartition(topic, 0): 2})

    with pytest.raises(HeadLost) as raised:
        await anext(journals.subscribe(topic, position))
    assert raised.value.hint.endswith(advice)


# --- queries ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("query", [ids, tagged])
async def test_query_continues_when_its_pointer_is_trimmed(journals, topic, store, query):
    for key_id in "ab":
        await journals[topic, key_id].append([Envelope(key_id, tags={"tag"})])
    after_next_call(store, "pointer", lambda: trim(journals, topic))

    assert await query(journals, topic) == ["a", "b"]


@pytest.mark.parametrize("query", [ids, tagged])
async def test_query_reports_a_trim_of_unreplicated_records(journals, topic, query):
    await write(journals, topic, fillers(2))
    await journals.parts.client.delete_records({TopicPartition(topic, 0): 1})

    with pytest.raises(HeadLost):
        await query(journals, topic)


@pytest.mark.parametrize("purges", [False, True])
async def test_read_tagged_returns_no_part_of_concurrently_removed_events(journals, topic, store, journal, purges):
    await journal.append([Envelope("stored", tags={"tag"})])
    await replicate(journals, topic)
    await journal.append([Envelope("unreplicated", tags={"tag"})])
    stored_ids = store.ids

    async def ids_after_removal(topic):
        await (journal.purge() if purges else journal.delete(2))
        await replicate(journals, topic)
        async for key_id in stored_ids(topic):
            yield key_id

    store.ids = ids_after_removal

    assert await tagged(journals, topic) == []
