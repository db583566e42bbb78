"""`retry_set_aside` applies each event once, and never brings a forgotten journal back."""

import asyncio

import pytest

from exactlog.journal import Fenced
from tests.unit.journal.projections.views import running


@pytest.fixture
def define(journals, topic, view):
    def failing_at(*bad, **options):
        def handle(event, db):
            view.handle(event, db)
            assert event.record.event not in bad

        return view.projection(journals, topic, handle, attempts=1, on_error="set_aside", **options)

    return failing_at


@pytest.fixture(autouse=True)
async def appended(define, journal):
    appended = await journal.append(["a", "b", "c"])
    await define("a", "b").run(follow=False)
    return appended


async def test_retry_applies_the_fixed_events_while_a_worker_runs(define, journal, view, appended):
    async with running(define()) as caught_up:
        assert [each.seq_nr for each in await define("a").retry_set_aside()] == [1]
        assert await view.events() == ["b", "c"]
        await journal.append(["d"])
        for _ in range(2):
            assert await define().retry_set_aside() == []
        await caught_up()
    await define().wait_for(appended)
    assert await view.events() == ["a", "b", "c", "d"]


async def test_concurrent_retries_apply_each_event_once(define, view):
    results = await asyncio.gather(define().retry_set_aside(), define().retry_set_aside(), return_exceptions=True)
    assert all(result == [] or isinstance(result, Fenced) for result in results)
    assert await view.events() == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("remove", "options", "expected"),
    [
        (lambda journal: journal.delete(1), {}, ["a", "b", "c", "new"]),
        (lambda journal: journal.purge(), {}, ["new"]),
        (lambda journal: journal.purge(), {"forget": None}, ["a", "b", "c", "new"]),
        (lambda journal: journal.erase(allow_remnants=True), {"forget": None}, ["c", "new"]),
    ],
    ids=["deleted", "forgotten", "purged", "erased"],
)
async def test_removed_events_give_the_same_view_as_without_a_failure(
    *, define, journal, view, remove, options, expected
):
    await remove(journal)
    await journal.append(["new"])
    projection = define(**options)
    await projection.run(follow=False)
    assert await projection.retry_set_aside() == []
    assert sorted(await view.events()) == expected
    assert (await projection.status())[0].set_aside == ()


async def test_purge_during_the_retry_drops_the_event(journals, journal, topic, view):
    async def handle(event, db):
        view.handle(event, db)
        await journal.purge()

    assert await view.projection(journals, topic, handle).retry_set_aside() == []
    assert await view.events() == ["c"]


async def test_event_that_this_process_does_not_select_stays(define):
    assert len(await define(tags=["other"]).retry_set_aside()) == 2
