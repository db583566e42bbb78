"""An error in `wait_on` uses no attempt, and holds up only its own partition."""

import pytest

from exactlog.journal import JournalInputError, Journals, JournalSettings, ProjectionFailed, Retriable
from exactlog.journal.projections import partition_worker
from tests.support.waiting import async_wait_until
from tests.unit.journal.projections.views import running


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(partition_worker, "_OUTAGE_BACKOFF_S", partition_worker._BACKOFF_S._replace(longest=0.01))


@pytest.mark.parametrize("error", [TimeoutError(), ExceptionGroup("tasks", [Retriable("down")])], ids=["listed", "own"])
async def test_outage_sets_nothing_aside(journals, journal, topic, view, error):
    def handle(event, db):
        view.handle(event, db)
        if event.record.event == "b" and errors:
            raise errors.pop()

    errors = [error] * 4
    await journal.append(["a", "b", "c"])
    projection = view.projection(journals, topic, handle, attempts=1, on_error="set_aside", wait_on=TimeoutError)
    await projection.run(follow=False)
    assert await view.events() == ["a", "b", "c"]


async def test_other_error_still_fails_its_event(journals, journal, topic, sqlite_view):
    await journal.append(["a"])
    with pytest.raises(ProjectionFailed):
        await sqlite_view.projection(journals, topic, lambda *_: int("x"), wait_on=TimeoutError).run(follow=False)


async def test_outage_holds_only_the_later_events_of_its_partition(broker, journals, topic, sqlite_view):
    def handle(event, db):
        sqlite_view.handle(event, db)
        if is_down and event.record.event == "taxed":
            raise TimeoutError("the tax service is down")

    async def has_only_one_lag():
        statuses[:] = [each for each in await projection.status() if each.offset_lag or each.problem]
        return len(statuses) == 1 and statuses[0].problem and "first" in await sqlite_view.events()

    is_down, statuses, wide_topic = True, [], f"{topic}-wide"
    broker.create_topic(wide_topic, partitions=3, config={"retention.ms": -1})
    await journals[wide_topic, "a"].append(["first", "taxed", "last"])
    for key in "bcdefgh":
        await journals[wide_topic, key].append([key])
    projection = sqlite_view.projection(journals, wide_topic, handle, attempts=1, wait_on=[TimeoutError])
    async with running(projection) as caught_up:
        await async_wait_until(has_only_one_lag)
        assert "the tax service is down" in statuses[0].problem
        assert "last" not in await sqlite_view.events()
        is_down = False
        await caught_up()
    assert await sqlite_view.events() == ["first", "taxed", "last", *"bcdefgh"]


async def test_run_without_follow_gives_up_after_no_progress_ms(log_url, journal, topic, sqlite_view):
    def handle(_event, _db):
        raise TimeoutError

    await journal.append(["a"])
    async with Journals.open(log_url, settings=JournalSettings(no_progress_ms=1_000)) as journals:
        with pytest.raises(Retriable) as raised:
            await sqlite_view.projection(journals, topic, handle, attempts=1, wait_on=TimeoutError).run(follow=False)
    assert isinstance(raised.value.__cause__, TimeoutError)


async def test_wait_on_rejects_an_instance(journals, topic, sqlite_view):
    with pytest.raises(JournalInputError, match="wait_on"):
        sqlite_view.projection(journals, topic, wait_on=TimeoutError())
