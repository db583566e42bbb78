"""Two different handlers under one name share their events, which gets a warning."""

from functools import partial

from exactlog.journal import Journals


def bill(*_):
    pass


def ship(*_):
    pass


async def test_second_handler_warns_once_unless_the_projection_was_rebuilt(journals, topic, view, caplog):
    async def warnings_after(*handlers):
        for handle in handlers:
            await view.projection(journals, topic, handle).run(follow=False)
        return caplog.text.count("its own projection name")

    assert await warnings_after(bill, partial(bill, "worker 2")) == 0
    await view.projection(journals, topic).rebuild()
    assert await warnings_after(ship) == 0
    assert await warnings_after(bill, ship, bill) == 1


async def test_same_name_on_another_log_does_not_warn(caplog):
    for handle in (bill, ship):
        async with Journals.open("memory:") as journals:
            await journals["orders", 1].append([1])
            await journals.projection("orders", "orders", handle).run(follow=False)
    assert "its own projection name" not in caplog.text
