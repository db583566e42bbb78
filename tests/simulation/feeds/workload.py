"""Runs one kind of reader for each seed. In real time, every even seed runs the `eventsourcing` recorders.

A kind of reader has three methods. `start` returns the functions to repeat while the topic is written. `trimmable`
lowers the offset of a trim to what its readers allow. `finish` reads once more, after the last disturbance.
"""

from contextlib import AsyncExitStack

from exactlog.journal import Journals
from tests.simulation.feeds.history import History
from tests.simulation.feeds.notifications import run_notifications
from tests.simulation.feeds.projections import Projections
from tests.simulation.feeds.queries import Queries
from tests.simulation.feeds.settings import chosen_constants, client_settings, journal_settings
from tests.simulation.feeds.subscriptions import Subscriptions
from tests.simulation.feeds.topic import new_topic
from tests.simulation.feeds.views import disturbed_databases
from tests.simulation.stores import open_store

_KINDS = (Subscriptions, Queries, Projections)


async def run(world):
    with chosen_constants(world), disturbed_databases(world):
        if world.is_real_time and world.seed % 2 == 0:
            await run_notifications(world)
        else:
            await _run_readers(world, _KINDS[world.seed % len(_KINDS)])


async def _run_readers(world, kind):
    async def before_trim(partition, replicated_end):
        offset = await readers.trimmable(partition, replicated_end)
        await history.extend_model(partition, offset)
        model = history.models[partition]
        model.trimmed_to = max(model.trimmed_to, offset)
        return offset

    async with AsyncExitStack() as stack:
        topic = await stack.enter_async_context(new_topic(world, world.pick(*kind.PARTITION_COUNTS)))
        store = await stack.enter_async_context(open_store(world))
        processes = [await stack.enter_async_context(_open_journals(world, store)) for _ in range(2)]
        history = History(topic, processes)
        readers = kind(history)
        repeated = await readers.start()
        await topic.run([history.write() for _ in range(3)], repeated, processes[0].parts, before_trim)
        await readers.finish()
        await history.check()


def _open_journals(world, store):
    return Journals.open(
        world.broker.url, store=store, settings=journal_settings(world), client_settings=client_settings(world)
    )
