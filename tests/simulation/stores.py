"""The event journal's stores, with delays and lost connections around each call."""

import asyncio
import inspect
from contextlib import aclosing, asynccontextmanager
from functools import partial

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.journal.stores.store_url import opened_store
from tests.simulation.timestamped_store import TimestampedStore
from tests.simulation.world import DEADLINE_S, is_undisturbed, undisturbed

_SEGMENT_SIZE = 3
_STREAMS = ("rows", "ids", "due", "tagged_rows")
_WRITERS = ("topic", "partition", "key")


@asynccontextmanager
async def open_store(world):
    """Open the seed's store. One that the command line names is shared by all seeds, so use a new topic in each."""
    async with _chosen_store(world) as store:
        world.step("the store is a", type(store).__name__)
        yield disturbed(world, store)


def _chosen_store(world):
    if world.store_url is not None:
        return opened_store(world.store_url)
    sqlite = partial(SqliteJournalStore, f"{world.folder}/store")
    kind = world.pick(MemoryJournalStore, sqlite, partial(TimestampedStore, world))
    return kind(segment_size=_SEGMENT_SIZE)


def disturbed(world, target):
    """Wrap the methods of a store, or of one of its writers, in place."""
    for name, method in inspect.getmembers(type(target), inspect.isfunction):
        if name in _STREAMS:
            setattr(target, name, partial(_stream, world, getattr(target, name)))
        elif name in _WRITERS:
            setattr(target, name, partial(_writer, world, getattr(target, name)))
        elif inspect.iscoroutinefunction(method) and not name.startswith(("_", "close")):
            setattr(target, name, partial(_call, world, getattr(target, name)))
    return target


def _writer(world, method, *arguments):
    return disturbed(world, method(*arguments))


async def _call(world, method, *arguments, **options):
    if is_undisturbed.get():
        return await method(*arguments, **options)
    await cross(world, f"before {method.__name__}")
    with undisturbed():  # the store's calls of its own methods are part of this one
        result = await method(*arguments, **options)
    world.step(method.__name__, *arguments, "->", result)
    await cross(world, f"after {method.__name__}")
    return result


async def _stream(world, method, *arguments, **options):
    await cross(world, f"before {method.__name__}")
    world.step(method.__name__, *arguments)
    async with aclosing(method(*arguments, **options)) as items:
        async for item in items:
            yield item
            if world.chance(0.1):  # the end of a page
                await cross(world, f"within {method.__name__}")
    await cross(world, f"after {method.__name__}")


async def cross(world, point):
    if is_undisturbed.get():
        return
    await world.pause(point)
    if left_s := world.outage_left_s("store"):
        await asyncio.sleep(min(left_s, DEADLINE_S))
        if left_s > DEADLINE_S:
            raise Retriable("the store did not respond")
    if world.is_lost(point):
        raise Retriable("the connection to the store was lost")
