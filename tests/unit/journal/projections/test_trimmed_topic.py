"""A projection that is behind on a trimmed topic continues past later purges and deletes."""

import random
from contextlib import suppress

import pytest

from exactlog.client import TopicPartition
from exactlog.errors import Conflict, HeadLost
from exactlog.journal import NO_STREAM, Journals
from tests.unit.journal.projections.views import SqliteView
from tests.unit.journal.replicating import pointer_at


@pytest.fixture
async def trimmed(log_url, topic, sqlite_view, store):
    """Yield journals whose event `a1` is applied and trimmed, and a function that lets the projection catch up."""

    async def catch_up(**options):
        await pointer_at(store, topic, await journals.parts.log.end(partition) - 1)
        await projection.run(follow=False, **options)
        return await sqlite_view.events()

    def forget(event, db):
        db.execute(
            "DELETE FROM seen WHERE key_id = ? AND seq_nr <= ?", [event.key_id, event.record.event.to_seq or 1_000]
        )

    partition = TopicPartition(topic, 0)
    async with Journals.open(log_url, store=store, replicate=[topic]) as journals:
        projection = sqlite_view.projection(journals, topic, forget=forget)
        await journals[topic, "a"].append(["a1"])
        await catch_up()
        await journals.parts.client.delete_records({partition: 1})
        yield journals[topic, "a"], journals[topic, "b"], catch_up


@pytest.mark.parametrize("later", [[], ["a again"]])
async def test_conditional_purge_is_applied(trimmed, later):
    a, b, catch_up = trimmed
    await a.append(["a2"])
    await a.purge(expect=2)
    for event in later:
        await a.append([event])
    await b.append(["b1"])

    assert await catch_up() == [*later, "b1"]


async def test_purged_append_without_evidence_is_reported(trimmed, journals, topic, sqlite_view):
    a, _, catch_up = trimmed
    await a.append(["a2"])
    await a.purge()
    await catch_up()

    (status,) = await sqlite_view.projection(journals, topic).status()
    assert status.missed == 1
    assert "journal 'a'" in status.problem


async def test_failed_purge_changes_nothing(trimmed):
    a, _, catch_up = trimmed
    for seq_nr in (2, 3):
        with pytest.raises(Conflict):
            await a.purge(expect=9)
        await a.append([f"a{seq_nr}"])
        with pytest.raises(Conflict):
            await a.purge(expect=9)

    assert await catch_up() == ["a1", "a2", "a3"]


async def test_deleted_events_are_applied_if_their_outcome_is_certain(trimmed):
    a, b, catch_up = trimmed
    await a.append(["a2", "a3"])
    await a.delete(2)
    await b.append(["b1"])
    await b.append(["b2"])
    with pytest.raises(Conflict):
        await b.append(["lost"], 1)
    await b.delete(2)

    assert await catch_up() == ["a1", "a2", "a3", "b1", "b2"]


async def test_erased_events_do_not_stop_the_projection(trimmed):
    a, _, catch_up = trimmed
    await a.append(["a2"])
    await a.append(["a3"])
    await a.erase(to=2)

    assert await catch_up() == ["a3"]


async def test_deleted_append_with_an_unknown_outcome_needs_accept_loss(trimmed, sqlite_view):
    a, _, catch_up = trimmed
    with pytest.raises(Conflict):
        await a.append(["too early"], 3)
    await a.append(["a2"])
    with pytest.raises(Conflict):
        await a.append(["too late"], 1)
    await a.append(["a3", "a4", "a5"])
    await a.delete(5)
    await a.append(["a6"])

    with pytest.raises(HeadLost, match="at offset 2 "):
        await catch_up()
    assert await sqlite_view.events() == ["a1"]
    assert await catch_up(accept_loss=True) == ["a1", "a2", "a3", "a4", "a5", "a6"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
async def test_view_equals_that_of_the_whole_log_unless_the_projection_stops(log_url, topic, store, tmp_path, seed):
    chance, partition = random.Random(seed), TopicPartition(topic, 0)
    whole, behind = SqliteView(tmp_path / "whole.db"), SqliteView(tmp_path / "behind.db")

    async def write(count):
        for _ in range(count):
            journal, number, kind = journals[topic, chance.choice("abc")], chance.randint(1, 4), chance.random()
            events = [str(chance.random()) for _ in range(chance.randint(1, 2))]
            with suppress(Conflict):
                if kind < 0.4:
                    await journal.append(events)
                elif kind < 0.7:
                    await journal.append(events, chance.choice([number, NO_STREAM]))
                elif kind < 0.85:
                    await journal.delete(number)
                else:
                    await journal.purge(expect=chance.choice([number, await journal.pointer() or 1]))
        await pointer_at(store, topic, (end := await journals.parts.log.end(partition)) - 1)
        return end

    async with Journals.open(log_url, store=store, replicate=[topic]) as journals:
        await journals[topic, "a"].append(["first"])
        start = await write(6)
        await behind.projection(journals, topic).run(follow=False)
        await write(25)
        await whole.projection(journals, topic).run(follow=False)
        await journals.parts.client.delete_records({partition: chance.randint(1, start)})
        projection = behind.projection(journals, topic)
        try:
            await projection.run(follow=False)
        except HeadLost:
            await projection.run(follow=False, accept_loss=True)
            undeleted = {record.event for key_id in "abc" async for record in journals[topic, key_id].read()}
            assert set(await behind.events()) >= undeleted
        else:
            assert await behind.events() == await whole.events()
