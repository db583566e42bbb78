"""Each kind of reader continues on a copied topic as docs/move-to-kafka.md says."""

import asyncio
from contextlib import closing

import pytest
from eventsourcing.domain import Aggregate
from eventsourcing.system import Follower, Leader

from exactlog.errors import CursorMismatch, JournalInputError
from exactlog.journal import Journals
from exactlog.testing import Broker


async def write(journals, topic, event):
    async with journals.transaction() as transaction:
        for key_id in "ab":
            transaction.append(journals[topic, key_id], [key_id + event], event_ids=[event])


async def test_view_is_rebuilt_and_outbox_repeats_nothing(journals, topic, sqlite_view, topic_view):
    copy = f"{topic}-copy"
    await write(journals, topic, "1")
    for view in (sqlite_view, topic_view):
        await view.projection(journals, topic).run(follow=False)
    await journals.copy(topic, copy, partitions=3)
    rebuilt = sqlite_view.projection(journals, copy)
    outbox = journals.projection(copy, copy, topic_view.handle, start="latest")

    with pytest.raises(JournalInputError):
        await rebuilt.run(follow=False)
    await rebuilt.rebuild()
    await outbox.run(follow=False)
    await write(journals, copy, "2")
    for projection in (rebuilt, outbox):
        await projection.run(follow=False)

    assert await sqlite_view.events() == await topic_view.events() == ["a1", "a2", "b1", "b2"]


async def test_only_a_new_outbox_at_the_start_of_a_copy_warns(journals, topic, topic_view, caplog):
    async def warns(name, source, **options):
        caplog.clear()
        await journals.projection(name, source, topic_view.handle, **options).run(follow=False)
        return "is a copy" in caplog.text

    copy = f"{topic}-copy"
    await write(journals, topic, "1")
    await journals.copy(topic, copy, partitions=2)
    assert not await warns(topic, topic)
    assert not await warns(f"{copy}-latest", copy, start="latest")
    assert await warns(copy, copy)
    assert not await warns(copy, copy)


async def test_subscription_rejects_its_old_cursor_and_continues_at_the_end_of_the_copy(journals, topic):
    copy = f"{topic}-copy"
    for event in "12":
        await write(journals, topic, event)
    cursors = [event.cursor async for event in journals.subscribe(topic, follow=False)]
    copied = await journals.copy(topic, copy)
    await write(journals, copy, "3")

    with pytest.raises(CursorMismatch):
        await anext(journals.subscribe(copy, after=cursors[-1], follow=False))
    resumed = journals.subscribe(copy, from_position=copied.records, follow=False)
    assert [event.record.event async for event in resumed] == ["a3", "b3"]


class Orders(Leader):
    pass


class Order(Aggregate):
    pass


@pytest.mark.slow
@pytest.mark.parametrize("partitions", [1, 3])
def test_eventsourcing_follower_continues_on_another_broker(partitions):
    class Shipping(Follower):
        def policy(self, domain_event, _processing_event):
            shipped.append(domain_event.originator_id)

    def run(broker, *, ships):
        env = {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": url_of(broker)}
        with closing(Orders(env)) as orders, closing(Shipping(env)) as shipping:
            order = Order()
            orders.save(order)
            placed.append(order.id)
            assert orders.repository.get(placed[0]).version == 1
            shipping.follow(orders.name, orders.notification_log)
            if ships:
                shipping.pull_and_process(orders.name)

    async def copy():
        async with Journals.open(url_of(old)) as source, Journals.open(url_of(new)) as target:
            for topic in await source.parts.client.list_topics():
                await source.copy(topic.name, topic.name, partitions=partitions, to=target)

    placed = []
    shipped = []
    with Broker() as old, Broker() as new:
        run(old, ships=True)
        run(old, ships=False)
        asyncio.run(copy())
        run(new, ships=True)

    assert shipped == placed


def url_of(broker):
    return f"kafka://{broker.bootstrap_servers}"
