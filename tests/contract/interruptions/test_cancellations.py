"""A timeout at any `await` of an asyncio handle fails that call alone, and leaves the data exact."""

import asyncio
import itertools
import traceback

import pytest

from exactlog.errors import ConfigError
from exactlog.network.server import TcpServer
from tests.contract.interruptions.async_handles import ASYNC_HANDLES, OUR_HANDLES
from tests.contract.interruptions.await_points import AwaitPoints
from tests.support.waiting import async_wait_until

LIBRARIES = ["anyio", "asyncio"]
COSTLY = {"journal-replicated", "projection", "processor"}


def cases(names, *, quick, stride):
    """Return every point of every handle for the full tier, and every `stride`-th point of some for the quick one."""
    sample = [(name, library, stride) for name, library in zip(quick, itertools.cycle(LIBRARIES))]
    return sample + [pytest.param(name, library, 1, marks=pytest.mark.slow) for name in names for library in LIBRARIES]


class Ledger:
    """Writes new numbers, and remembers how each call has ended."""

    def __init__(self, row):
        self._row = row
        self._numbers = itertools.count()
        self._acknowledged = set()
        self._cancelled = {}

    async def write(self):
        number = next(self._numbers)
        try:
            await self._row.write(number)
        except asyncio.CancelledError as cancellation:
            self._cancelled[number] = "".join(traceback.format_exception_only(cancellation))
            raise
        self._acknowledged.add(number)

    async def open_and_write(self):
        async with self._row.opened():
            await self.write()

    def check(self):
        stored = self._row.stored()
        assert len(stored) == len(set(stored))
        assert set(stored) - set(self._cancelled) == self._acknowledged
        if self._row.is_one_commit:
            for number in self._cancelled.keys() & stored:
                assert "may have been committed" in self._cancelled[number]


@pytest.fixture
def row(name, broker, tmp_path):
    return ASYNC_HANDLES[name](broker.bootstrap_servers, tmp_path)


@pytest.mark.parametrize(
    ("name", "library", "stride"),
    cases(ASYNC_HANDLES, quick=[name for name in ASYNC_HANDLES if name not in COSTLY], stride=4),
)
async def test_write_that_times_out_fails_alone(row, library, stride):
    points, ledger, timeouts = AwaitPoints(), Ledger(row), []
    async with row.opened():
        await ledger.write()
        for other_writers in (0, 2) if row.is_shared else (0,):
            for point in itertools.count(step=stride):
                call = points.time_out(ledger.write(), point=point, library=library)
                timeout, *_ = await asyncio.gather(call, *(write_soon(ledger) for _ in range(other_writers)))
                timeouts.append(timeout)
                await ledger.write()
                if not points.was_reached:
                    break

    assert any(timeouts)
    ledger.check()


async def write_soon(ledger):
    """Write directly after the call that is going to time out."""
    await asyncio.sleep(0)
    await ledger.write()


@pytest.mark.parametrize(
    ("name", "library", "stride"),
    cases([*OUR_HANDLES, "broker"], quick=["wal-embedded", "client-block", "journal-embedded", "broker"], stride=41),
)
@pytest.mark.timeout(1800)
async def test_timeout_between_open_and_close_releases_everything(name, library, stride, broker, tmp_path):
    points, timeouts = AwaitPoints(), []
    own_tasks = asyncio.all_tasks()
    for point in itertools.count(step=stride):
        # Each point gets a new log. Otherwise every opening would add a leader epoch, and with it more points.
        folder = tmp_path / str(point)
        folder.mkdir()
        ledger = Ledger(ASYNC_HANDLES[name](broker.bootstrap_servers, folder))
        timeouts.append(await points.time_out(ledger.open_and_write(), point=point, library=library))
        await ledger.open_and_write()
        await async_wait_until(lambda: asyncio.all_tasks() - own_tasks, accept=lambda left: not left)
        ledger.check()
        if not points.was_reached:
            break

    assert any(timeouts)


@pytest.mark.parametrize("name", ["wal-embedded"])
async def test_timeout_while_an_embedded_broker_starts_closes_its_socket(row, monkeypatch):
    points, sockets, serve = AwaitPoints(), [], TcpServer.serve

    async def record(server, listening, prepare):
        sockets.append(listening)
        await serve(server, listening, prepare)

    monkeypatch.setattr(TcpServer, "serve", record)
    for point in range(3):
        assert await points.time_out(Ledger(row).open_and_write(), point=point, library="anyio")

    assert {each.fileno() for each in sockets} == {-1}


@pytest.mark.sample(6)
@pytest.mark.parametrize("name", OUR_HANDLES)
async def test_call_on_another_event_loop_is_rejected_without_an_effect(row):
    async with row.opened():
        await row.write(1)
        with pytest.raises(ConfigError, match="event loop"):
            await asyncio.to_thread(asyncio.run, row.write(2))
        await row.write(3)

    assert row.stored() == [1, 3]
