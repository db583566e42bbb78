"""Calls that wait for each other in an outage, with real libraries, clients and a broker on the simulated network."""

import asyncio
from contextlib import asynccontextmanager
from operator import add
from typing import NamedTuple

from exactlog.client.adapters import connect
from exactlog.client.ports import ClientSettings
from exactlog.core.wal.limits import ENTRY_BYTES_MAX, PENDING_BYTES_MAX
from exactlog.errors import OutcomeUnknownError, Retriable, UnavailableError
from exactlog.journal import Journals
from exactlog.wal import Wal
from exactlog.wal.client_backend import ClientBackend

DEADLINE_S = 2
SETTINGS = ClientSettings(deadline_ms=DEADLINE_S * 1000)
ARRIVALS = (0, 0, 0, 0.1, 0.5, 0.9, 1.1, 1.9)
"""When the calls start, in deadlines since the outage began."""
LARGEST_ENTRY = bytes(ENTRY_BYTES_MAX)


@asynccontextmanager
async def journal_calls(url):
    async def transaction():
        async with journals.transaction() as block:
            block.append(journal, [1])

    async with Journals.open(url, client_settings=SETTINGS) as journals:
        journal = journals["orders", 1]
        yield [lambda: journal.append([1]), lambda: journal.update(int, add, lambda _: [1]), transaction]


@asynccontextmanager
async def wal_calls(where):
    async def sequence_num_in_doubt():
        write = asyncio.create_task(region.write(1, [b"entry"]))
        await asyncio.sleep(0)
        await asyncio.gather(write, region.sequence_num(1), return_exceptions=True)
        write.result()

    async with Wal.open(where, settings=SETTINGS) as wal:
        region = await wal.open_region(1, create=True)
        yield [
            lambda: region.write(1, [b"entry"]),
            sequence_num_in_doubt,
            lambda: region.mark_deleted(1, 1, durable=True),
            region.clean,
            lambda: wal.open_region(1),
        ]


@asynccontextmanager
async def wal_calls_as_on_kafka(url):
    async with ClientBackend(connect(url, SETTINGS)) as backend:
        backend._direct_writer = lambda _: None
        async with wal_calls(backend) as calls:
            yield calls


@asynccontextmanager
async def wal_writes(url):
    """Yield only writes and `sequence_num`, so that the call finds the writer's lock free."""
    async with wal_calls(url) as calls:
        yield calls[:2]


@asynccontextmanager
async def wal_backlog(url):
    """Yield so many writes that they fill the queue several times."""
    async with Wal.open(url, settings=SETTINGS) as wal:
        region = await wal.open_region(1, create=True)
        yield [lambda: region.write(1, [LARGEST_ENTRY])] * (PENDING_BYTES_MAX // ENTRY_BYTES_MAX)


class Case(NamedTuple):
    """A workload of the simulation. Its calls succeed, then all fail in time, and then succeed again."""

    open_calls: object
    outage_of: str

    async def run(self, world):
        world.calm_down()
        async with self.open_calls(world.broker.url) as calls:
            await _call_each(calls)
            outage = world.run_outage(self.outage_of, 6 * DEADLINE_S)
            await asyncio.gather(outage, *(_check_failure(world, call, at) for at in ARRIVALS for call in calls))
            await _call_each(calls)


class Closing:
    """A workload in which a region is closed behind calls that give up. It must be released all the same."""

    async def run(self, world):
        world.calm_down()
        async with Wal.open(world.broker.url, settings=SETTINGS) as wal:
            first, second = [await wal.open_region(number, create=True) for number in (1, 2)]
            world.broker.kill()
            calls = [first.write_snapshot(), wal.open_region(2), first.close(), wal.close_region(2)]
            outcomes = await asyncio.gather(*calls, return_exceptions=True)
            world.check(outcomes[2:] == [None, None] and not second.is_usable, "a close gave up", outcomes)


class ClosingAll(NamedTuple):
    """A workload in which a WAL is closed while each of its regions needs a snapshot."""

    outage_of: str
    has_direct_appends: bool

    async def run(self, world):
        world.calm_down()
        async with ClientBackend(connect(world.broker.url, SETTINGS)) as backend, Wal.open(backend) as wal:
            if not self.has_direct_appends:
                backend._direct_writer = lambda _: None
            regions = [await wal.open_region(number, create=True) for number in range(8)]
            for region in regions:
                await region.write(1, [b"entry"])
            outage = asyncio.ensure_future(world.run_outage(self.outage_of, 6 * DEADLINE_S))
            await asyncio.sleep(0)
            call = await world.call("close", wal.close())
            await outage
            deadlines = (call.end - call.start) / DEADLINE_S
            world.check(call.error is None and not any(each.is_usable for each in regions), "a close gave up", call)
            world.check(0.99 <= deadlines <= 1.2, "the close did not take one deadline", call)


async def _call_each(calls):
    for call in dict.fromkeys(calls):
        await call()


async def _check_failure(world, start, arrival):
    await asyncio.sleep(arrival * DEADLINE_S)
    call = await world.call(f"the call in line {start.__code__.co_firstlineno}", start())
    deadlines = (call.end - call.start) / DEADLINE_S
    world.check(isinstance(call.error, UnavailableError | Retriable | OutcomeUnknownError), "wrong outcome", call)
    world.check(deadlines >= 0.99, "a call gave up before its deadline", call)
    world.check(deadlines <= 2.2, "a call waited too long", call)


CASES = {
    **{
        f"{open_calls.__name__}-{outage_of}": Case(open_calls, outage_of)
        for open_calls in (journal_calls, wal_calls, wal_calls_as_on_kafka, wal_writes, wal_backlog)
        for outage_of in ("broker", "network")
    },
    "wal_closing": Closing(),
    **{
        f"wal_closing_all-{outage_of}-{appends}": ClosingAll(outage_of, has_direct_appends=appends == "direct")
        for outage_of in ("broker", "network")
        for appends in ("direct", "transactions")
    },
}
