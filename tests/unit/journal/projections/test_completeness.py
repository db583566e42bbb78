"""A projection applies an event, or reports that it has not."""

import asyncio
from dataclasses import dataclass

import pytest

from exactlog.errors import Conflict, JournalInputError, NotYetReplicated, ProjectionFailed
from exactlog.journal import Journals
from tests.unit.journal.projections.views import running
from tests.unit.journal.replicating import pointer_at, replicating


@dataclass
class Paid:
    cents: int


@dataclass
class Refunded:
    reason: str


@pytest.fixture
async def releases(log_url):
    async with Journals.open(log_url, events=[Paid]) as old, Journals.open(log_url, events=[Paid, Refunded]) as new:
        yield old, new


def ignore(event, db):
    pass


@pytest.mark.parametrize("earlier", [0, 60])  # after many records, a worker looks journals up in the store
async def test_lagging_projection_gets_purged_events_but_not_erased_ones(
    journals, log_url, store, topic, topic_view, *, earlier
):
    projection = topic_view.projection(journals, topic, forget=ignore, types=[str])
    for number in range(earlier):
        await journals[topic, "other"].append([number])
    await projection.run(follow=False)
    await journals[topic, "a"].append(["purged"])
    with pytest.raises(Conflict):
        await journals[topic, "a"].append(["rejected"], 7)
    await journals[topic, "b"].append(["erased"])
    await journals[topic, "b"].erase()
    purged = await journals[topic, "a"].purge()
    async with replicating(log_url, store, topic):
        await pointer_at(store, topic, purged.offset)

    await projection.run(follow=False)

    assert await topic_view.events() == ["purged"]
    assert [(each.missed, each.problem) for each in await projection.status()] == [(1, None)]


async def test_rebuild_reports_a_partial_erasure_until_the_loss_is_accepted(journals, journal, topic, sqlite_view):
    async def report():
        (status,) = await projection.status()
        return status.missed, "order-7" in (status.problem or "")

    projection = sqlite_view.projection(journals, topic, forget=ignore)
    await journal.append([1])
    await journal.append([2, 3])
    await projection.run(follow=False)
    await journal.erase(to=2)
    await projection.run(follow=False)
    assert await report() == (0, False)

    await projection.rebuild()
    for event in (4, 5):
        await journal.append([event])
        await projection.run(follow=False)
        assert await report() == (2, True)
    await projection.run(follow=False, accept_loss=True)
    assert await report() == (2, False)
    assert await sqlite_view.events() == ["3", "4", "5"]


@pytest.mark.parametrize("types", [[Paid], []])
async def test_old_worker_leaves_a_new_class_to_the_new_worker(releases, topic, view, types):
    old, new = releases
    await view.projection(old, topic, types=types).run(follow=False)
    await view.projection(new, topic).run(follow=False)
    events = [Paid(1), Refunded("late"), Paid(2)]
    await new[topic, "a"].append(events)

    with pytest.raises(ProjectionFailed) as failed:
        await view.projection(old, topic, types=types, on_error="set_aside").run(follow=False)
    await view.projection(new, topic).run(follow=False)

    assert failed.value.event.seq_nr == 2
    assert await view.events() == list(map(str, events))


@pytest.mark.parametrize("rebuilds", [True, False])
async def test_new_worker_reports_a_class_that_was_skipped_before_it_started(releases, topic, sqlite_view, rebuilds):
    old, new = releases
    events = [Refunded("late"), Refunded("broken"), Paid(1)]
    await new[topic, "a"].append(events)
    await sqlite_view.projection(old, topic, types=[Paid]).run(follow=False)
    await sqlite_view.projection(new, topic, types=[Paid]).run(follow=False)
    projection = sqlite_view.projection(new, topic)

    with pytest.raises(ProjectionFailed):
        await projection.run(follow=False)
    assert "Refunded" in (await projection.status())[0].problem
    if rebuilds:
        await projection.rebuild()
    await projection.run(follow=False, accept_loss=not rebuilds)

    assert await sqlite_view.events() == list(map(str, events if rebuilds else events[2:]))
    assert (await projection.status())[0].problem is None


@pytest.mark.parametrize("is_listed", [True, False])
async def test_class_can_be_dropped_from_a_projection(releases, topic, sqlite_view, is_listed):
    old, new = releases
    await sqlite_view.projection(new, topic).run(follow=False)
    await new[topic, "a"].append([Refunded("late"), Paid(1)])
    projection = sqlite_view.projection(new if is_listed else old, topic, types=[Paid])

    await projection.run(follow=False, accept_loss=not is_listed)

    assert await sqlite_view.events() == ["Paid(cents=1)"]
    assert (await projection.status())[0].problem is None


async def test_latest_start_applies_only_to_the_first_run(journals, journal, topic, view):
    projection = view.projection(journals, topic, start="latest")
    for event in ("before", "after"):
        await journal.append([event])
        await projection.run(follow=False)
    assert await view.events() == ["after"]

    await projection.rebuild()
    await projection.run(follow=False)
    assert (await view.events())[:2] == ["before", "after"]


async def test_deleted_projection_leaves_no_group_and_its_name_is_new(journals, journal, topic, view):
    projection = view.projection(journals, topic)
    await projection.delete()
    await journal.append([1])
    async with running(projection) as caught_up:
        await caught_up()
        with pytest.raises(JournalInputError):
            await projection.delete()

    await projection.delete()

    assert await view.events() == ["1"]
    assert not [each for each in await journals.parts.client.list_groups() if view.name in each.group_id]
    handled = []
    await view.projection(journals, topic, lambda event, _: handled.append(event.record.event)).run(follow=False)
    assert handled == [1]


async def test_requests_wait_until_the_view_has_their_writes(journals, journal, topic, view):
    async def request(event):
        await projection.wait_for(await journal.append([event]), timeout_s=60)
        assert event in await view.events()

    projection = view.projection(journals, topic)
    with pytest.raises(NotYetReplicated):
        await projection.wait_for(await journal.append(["a"]), timeout_s=0.05)
    with pytest.raises(JournalInputError):
        await projection.wait_for(1)
    async with running(view.projection(journals, topic)):
        await asyncio.gather(*map(request, "bcd"))


async def test_wait_for_an_event_that_was_set_aside_fails(journals, journal, topic, sqlite_view):
    projection = sqlite_view.projection(journals, topic, lambda *_: 1 / 0, attempts=1, on_error="set_aside")
    appended = await journal.append([1])
    await projection.run(follow=False)

    with pytest.raises(ProjectionFailed):
        await projection.wait_for(appended)
