"""The rows of `make bench` that compare the libraries with SQLite. Each run starts on a new directory.

The libraries are called as users call them: `Application.save` of new aggregates, and the blocking WAL.
"""

import asyncio
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

from bench import projections, saves, wal
from bench.rows import Durations, Row, Sides
from bench.workloads import MeasurementError
from demo.served_broker import ServedBroker
from exactlog.wal import Wal

REPLAYED: Final = 500_000
ENTRY: Final = bytes(100)

OpenUrl: TypeAlias = Callable[[Path], AbstractContextManager[str]]


@contextmanager
def _folder() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        yield Path(folder)


def _embedded(folder: Path) -> AbstractContextManager[str]:
    return nullcontext(f"embedded:{folder}/log")


@contextmanager
def _served(folder: Path) -> Iterator[str]:
    with ServedBroker(folder / "log", log=folder / "broker.log") as broker:
        yield f"kafka://{broker.address}"


def _exactlog_saves(open_url: OpenUrl, run: Callable[[dict[str, str]], float]) -> float:
    """The application also replicates its log into a SQLite store, as it does by default."""
    with _folder() as folder, open_url(folder) as url:
        return run(
            {
                "PERSISTENCE_MODULE": "exactlog.journal.eventsourcing",
                "EXACTLOG_URL": url,
                "EXACTLOG_STORE_URL": f"sqlite:///{folder}/store.sqlite",
            }
        )


def _sqlite_saves(run: Callable[[dict[str, str]], float]) -> float:
    """The default lock timeout of 5 s is too short for 50 threads."""
    with _folder() as folder:
        return run(
            {"PERSISTENCE_MODULE": "eventsourcing.sqlite", "SQLITE_DBNAME": f"{folder}/db", "SQLITE_LOCK_TIMEOUT": "60"}
        )


def _saves(open_url: OpenUrl, durations: Durations, *, threads: int) -> AbstractContextManager[Sides]:
    run = partial(saves.in_threads, threads=threads, seconds=durations.run_s)
    return nullcontext(Sides(partial(_exactlog_saves, open_url, run), partial(_sqlite_saves, run)))


def _workers(durations: Durations) -> AbstractContextManager[Sides]:
    def run(processes: int) -> float:
        return _exactlog_saves(_served, partial(saves.in_processes, processes=processes, seconds=durations.run_s))

    return nullcontext(Sides(partial(run, 4), partial(run, 1)))


def _wal_writes(open_url: OpenUrl, durations: Durations) -> AbstractContextManager[Sides]:
    def per_second(write: Callable[[int, list[bytes]], object]) -> float:
        write(0, [ENTRY])
        count, began = 0, time.monotonic()
        while (elapsed := time.monotonic() - began) < durations.run_s:
            write(0, [ENTRY])
            count += 1
        return count / elapsed

    def ours() -> float:
        with _folder() as folder, open_url(folder) as url, Wal.open_sync(url) as opened:
            return per_second(opened.open_region(1, create=True).write)

    def peer() -> float:
        with _folder() as folder:
            return per_second(wal.SqliteLog(folder / "log.sqlite").write_now)

    return nullcontext(Sides(ours, peer))


def _wal_replay(_: Durations) -> AbstractContextManager[Sides]:
    async def run(opened: Callable[[Path], AbstractAsyncContextManager[wal.Log]]) -> float:
        with _folder() as folder:
            async with opened(folder) as log:
                for number in range(REPLAYED // wal.FILLED_AT_ONCE):
                    await log.write(number % wal.TABLES, [ENTRY] * wal.FILLED_AT_ONCE)
                began = time.monotonic()
                for _run in range(3):
                    if await log.replay() != REPLAYED:
                        raise MeasurementError("not every entry was replayed")
                return 3 * REPLAYED / (time.monotonic() - began)

    return nullcontext(Sides(lambda: asyncio.run(run(wal.embedded)), lambda: asyncio.run(run(wal.sqlite))))


_MODULE: Final = "its SQLite module"
_SYNCED: Final = "SQLite, `synchronous=FULL`"

ROWS: Final = (
    Row(
        "saves-1",
        "`eventsourcing` saves, one thread, embedded",
        _MODULE,
        "saves/s",
        0.3,
        partial(_saves, _embedded, threads=1),
    ),
    Row(
        "saves-50",
        "`eventsourcing` saves, 50 threads, embedded",
        _MODULE,
        "saves/s",
        1,
        partial(_saves, _embedded, threads=50),
    ),
    Row(
        "served-saves",
        "`eventsourcing` saves, one thread, served",
        _MODULE,
        "saves/s",
        0.2,
        partial(_saves, _served, threads=1),
    ),
    Row("served-workers", "`eventsourcing` saves, four processes, served", "one process", "saves/s", 1, _workers),
    Row(
        "projection",
        "A projection into SQLite catches up, served",
        "`eventsourcing` on SQLite",
        "events/s",
        1,
        projections.catch_up,
    ),
    Row(
        "wal-write", "WAL, single 100-byte writes, embedded", _SYNCED, "writes/s", 0.4, partial(_wal_writes, _embedded)
    ),
    Row("served-wal", "WAL, single 100-byte writes, served", _SYNCED, "writes/s", 0.25, partial(_wal_writes, _served)),
    Row("wal-replay", "WAL replay, written in batches of 1,000", "SQLite", "entries/s", 0.5, _wal_replay),
)
