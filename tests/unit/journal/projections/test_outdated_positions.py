"""A projection draws no conclusion from a position or a view that has changed since it was read."""

import asyncio

import pytest

from exactlog.errors import NotYetReplicated
from exactlog.journal.projections.sql_target import SqlTarget
from tests.unit.journal.interleaving import after_next_call, replicate, trim


@pytest.fixture
async def projection(journals, topic, journal, sqlite_view):
    """Return a projection that has applied the first of two events."""
    projection = sqlite_view.projection(journals, topic)
    await journal.append(["first"])
    await projection.run(follow=False)
    await journal.append(["second"])
    return projection


@pytest.fixture
def apply_elsewhere_and_trim(journals, topic, sqlite_view):
    async def interfere():
        await sqlite_view.projection(journals, topic).run(follow=False)
        await trim(journals, topic)

    return interfere


async def test_worker_continues_after_a_trim_behind_another_worker(projection, apply_elsewhere_and_trim, sqlite_view):
    after_next_call(SqlTarget, "claim", apply_elsewhere_and_trim)
    await projection.run(follow=False)

    assert await sqlite_view.events() == ["first", "second"]


async def test_lookup_continues_after_a_trim_behind_another_worker(
    projection, apply_elsewhere_and_trim, journals, topic, sqlite_view
):
    await journals[topic, "short-lived"].append(["deleted"])
    await journals[topic, "short-lived"].delete(1)
    await replicate(journals, topic)
    await trim(journals, topic, 1)
    after_next_call(journals.parts.views, "load", apply_elsewhere_and_trim)
    await projection.run(follow=False)

    assert await sqlite_view.events() == ["first", "second", "deleted"]


async def test_status_has_no_problem_after_a_trim_behind_a_worker(projection, apply_elsewhere_and_trim):
    after_next_call(SqlTarget, "entries", apply_elsewhere_and_trim)

    assert [(status.offset, status.problem) for status in await projection.status()] == [(2, None)]


async def test_wait_for_ignores_a_poll_from_before_a_rebuild(projection, journal):
    written = await journal.append(["third"])
    await projection.run(follow=False)
    later_calls = []

    async def rebuild_and_wait():
        await projection.rebuild()
        later_calls.append(asyncio.create_task(projection.wait_for(written, timeout_s=0.1)))
        await asyncio.sleep(0)

    after_next_call(SqlTarget, "entries", rebuild_and_wait)
    await projection.wait_for(written)

    with pytest.raises(NotYetReplicated):
        await later_calls[0]


async def test_retry_set_aside_applies_an_event_that_is_deleted_meanwhile(journals, topic, journal, sqlite_view):
    async def delete():
        await journal.delete(1)
        await replicate(journals, topic)

    await journal.append(["first"])
    await replicate(journals, topic)
    failing = sqlite_view.projection(journals, topic, lambda *_: 1 / 0, attempts=1, on_error="set_aside")
    await failing.run(follow=False)
    after_next_call(journals.parts.views, "load", delete)

    assert await sqlite_view.projection(journals, topic).retry_set_aside() == []
    assert await sqlite_view.events() == ["first"]
