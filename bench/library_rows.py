"""The rows of `make bench` that compare the embedded libraries with SQLite. Each run starts on a new directory."""

import asyncio
import itertools
import tempfile
import time
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, AbstractContextManager, closing, nullcontext
from functools import partial
from pathlib import Path
from typing import Final

from eventsourcing.persistence import InfrastructureFactory, TrackingRecorder
from eventsourcing.utils import Environment

from bench import wal
from bench.recorders import APPLICATION, Aggregates
from bench.rows import Durations, Row, Sides
from bench.workloads import MeasurementError

AGGREGATES: Final = 50
REPLAYED: Final = 500_000
ENTRY: Final = bytes(100)


def _embedded_env(folder: str) -> dict[str, str]:
    """The log is replicated into a SQLite store by the same process, as by default."""
    return {
        "PERSISTENCE_MODULE": "exactlog.journal.eventsourcing",
        "EXACTLOG_URL": f"embedded:{folder}/log",
        "EXACTLOG_STORE_URL": f"sqlite:///{folder}/store.sqlite",
    }


def _sqlite_env(folder: str) -> dict[str, str]:
    """The default lock timeout of 5 s is too short for 50 threads."""
    return {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": f"{folder}/db", "SQLITE_LOCK_TIMEOUT": "60"}


def _saves_per_second(env_in: Callable[[str], dict[str, str]], *, threads: int, seconds: float) -> float:
    """Record one event at a time for existing aggregates, which the threads divide among themselves."""
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        environment = Environment(name=APPLICATION, env=env_in(folder))
        with closing(InfrastructureFactory[TrackingRecorder].construct(environment)) as factory:
            aggregates = Aggregates(factory.application_recorder())
            for aggregate in range(AGGREGATES):
                aggregates.insert(aggregate, 1)

            def save(first: int) -> int:
                count, own = 0, itertools.cycle(range(first, AGGREGATES, threads))
                while time.monotonic() < began + seconds:
                    aggregates.insert(next(own), 1)
                    count += 1
                return count

            began = time.monotonic()
            with ThreadPoolExecutor(threads) as executor:
                return sum(executor.map(save, range(threads))) / (time.monotonic() - began)


def _saves(durations: Durations, *, threads: int) -> AbstractContextManager[Sides]:
    run = partial(_saves_per_second, threads=threads, seconds=durations.run_s)
    return nullcontext(Sides(partial(run, _embedded_env), partial(run, _sqlite_env)))


async def _writes_per_second(log: wal.Log, durations: Durations) -> float:
    times = await wal.write_for(log, [ENTRY], seconds=durations.run_s)
    return len(times) / sum(times)


async def _replayed_per_second(log: wal.Log, _: Durations) -> float:
    for number in range(REPLAYED // wal.FILLED_AT_ONCE):
        await log.write(number % wal.TABLES, [ENTRY] * wal.FILLED_AT_ONCE)
    began = time.monotonic()
    for _run in range(3):
        if await log.replay() != REPLAYED:
            raise MeasurementError("not every entry was replayed")
    return 3 * REPLAYED / (time.monotonic() - began)


def _wal(work: Callable[[wal.Log, Durations], Awaitable[float]], durations: Durations) -> AbstractContextManager[Sides]:
    async def run(opened: Callable[[Path], AbstractAsyncContextManager[wal.Log]]) -> float:
        with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
            async with opened(Path(folder)) as log:
                return await work(log, durations)

    return nullcontext(Sides(lambda: asyncio.run(run(wal.embedded)), lambda: asyncio.run(run(wal.sqlite))))


ROWS: Final = (
    Row(
        "saves-1",
        "`eventsourcing` saves, one thread, embedded",
        "its SQLite module",
        "saves/s",
        0.3,
        partial(_saves, threads=1),
    ),
    Row(
        "saves-50",
        "`eventsourcing` saves, 50 threads, embedded",
        "its SQLite module",
        "saves/s",
        1,
        partial(_saves, threads=50),
    ),
    Row(
        "wal-write",
        "WAL, single 100-byte writes, embedded",
        "SQLite, `synchronous=FULL`",
        "writes/s",
        0.4,
        partial(_wal, _writes_per_second),
    ),
    Row(
        "wal-replay",
        "WAL replay, written in batches of 1,000",
        "SQLite",
        "entries/s",
        0.5,
        partial(_wal, _replayed_per_second),
    ),
)
