"""Benchmark the write-ahead log on each backend, against SQLite with a sync for every commit.

First one writer sends batches, waiting for each acknowledgement. Then sixteen writers do so concurrently. Each backend
has its own directory. --markdown writes the results to bench/RESULTS.md.
"""

import argparse
import asyncio
import logging
import sqlite3
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from bench.quantiles import last_quantile
from bench.report import Table, describe_machine, put_table
from bench.run import PAGE
from demo.served_broker import ServedBroker
from exactlog.wal import Wal, WalBackend
from exactlog.wal.backends import open_backend
from tests.peers import PROJECT
from tests.peers.apache_kafka import ApacheKafka, kafka_jars

ENTRY_BYTES: Final = (100, 1024)
BATCH_ENTRIES: Final = (1, 100, 1000)
WRITERS: Final = 16
SECONDS: Final = 3.0
OPENED: Final = (1_000, 100_000)
FILLED_AT_ONCE: Final = 1_000
TABLES: Final = 8

Numbers = defaultdict[str, defaultdict[str, list[float]]]
Note = Callable[[str, float], None]


class Log(Protocol):
    """The operations that are measured on each backend."""

    async def write(self, table: int, entries: Sequence[bytes]) -> None:
        """Write entries, and return when they are durable."""

    async def replay(self) -> int:
        """Read all entries and return their count."""

    async def reopen(self) -> None:
        """Open the log again without closing it cleanly."""


class RegionLog:
    """A region of the write-ahead log."""

    def __init__(self, backend: WalBackend, stack: AsyncExitStack) -> None:
        self._backend = backend
        self._stack = stack

    async def write(self, table: int, entries: Sequence[bytes]) -> None:
        await self._region.write(table, entries)

    async def replay(self) -> int:
        count = 0
        async for batch in self._region.scan_batches():
            count += len(batch)
        return count

    async def reopen(self) -> None:
        """Take the region over as if its owner had crashed, without a final snapshot."""
        wal = await self._stack.enter_async_context(Wal.open(self._backend, clean_interval_s=None))
        self._region = await wal.open_region(1, create=True)


class SqliteLog:
    """A SQLite table in WAL mode that syncs every commit."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._connect()
        self._database.execute("CREATE TABLE log (tbl INTEGER, seq INTEGER, payload BLOB, PRIMARY KEY (tbl, seq))")
        self._last: defaultdict[int, int] = defaultdict(int)

    def _connect(self) -> None:
        self._database = sqlite3.connect(self._path)
        self._database.execute("PRAGMA journal_mode=WAL")
        self._database.execute("PRAGMA synchronous=FULL")

    async def write(self, table: int, entries: Sequence[bytes]) -> None:
        self.write_now(table, entries)

    def write_now(self, table: int, entries: Sequence[bytes]) -> None:
        """Write entries without an event loop."""
        begin = self._last[table] + 1
        rows = [(table, begin + number, entry) for number, entry in enumerate(entries)]
        with self._database:
            self._database.executemany("INSERT INTO log VALUES (?, ?, ?)", rows)
        self._last[table] += len(entries)

    async def replay(self) -> int:
        return sum(1 for _ in self._database.execute("SELECT tbl, seq, payload FROM log ORDER BY rowid"))

    async def reopen(self) -> None:
        self._connect()
        self._database.execute("SELECT tbl, max(seq) FROM log GROUP BY tbl").fetchall()


@asynccontextmanager
async def at_url(url: str) -> AsyncIterator[Log]:
    """Open a region at a URL, with cleaning disabled."""
    async with AsyncExitStack() as stack:
        log = RegionLog(await stack.enter_async_context(await open_backend(url)), stack)
        await log.reopen()
        yield log


@asynccontextmanager
async def embedded(folder: Path) -> AsyncIterator[Log]:
    """Use a broker in this process."""
    async with at_url(f"embedded:{folder / 'data'}") as log:
        yield log


@asynccontextmanager
async def served(folder: Path) -> AsyncIterator[Log]:
    """Use a broker in a separate process."""
    with ServedBroker(folder / "data", log=folder / "broker.log") as broker:
        async with at_url(f"kafka://{broker.address}") as log:
            yield log


@asynccontextmanager
async def apache_kafka(_folder: Path) -> AsyncIterator[Log]:
    """Use Apache Kafka with its defaults, which do not sync."""
    with ApacheKafka(heap="1g") as broker:
        async with at_url(f"kafka://{broker.bootstrap_servers}") as log:
            yield log


@asynccontextmanager
async def sqlite(folder: Path) -> AsyncIterator[Log]:
    yield SqliteLog(folder / "log.sqlite")


BACKENDS = {
    "embedded": embedded,
    "exactlog, over the wire": served,
    "Apache Kafka 4.4.0": apache_kafka,
    "SQLite, WAL, FULL": sqlite,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--repeat", type=int, default=2, metavar="N", help="repetitions (default 2)")
    parser.add_argument(
        "--seconds", type=float, default=SECONDS, metavar="S", help=f"duration of each case (default {SECONDS:.0f})"
    )
    parser.add_argument("--markdown", action="store_true", help=f"write the table into {PAGE.relative_to(PROJECT)}")
    arguments = parser.parse_args()
    kafka_jars()
    logging.getLogger("exactlog.wal").setLevel(logging.ERROR)  # hide the expected warnings about fencing
    numbers: Numbers = defaultdict(lambda: defaultdict(list))
    machine = describe_machine()
    for _ in range(arguments.repeat):
        for name, backend in BACKENDS.items():
            with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
                asyncio.run(
                    measure(backend(Path(folder)), partial(record_number, numbers, name), seconds=arguments.seconds)
                )
    table = markdown(numbers)
    print(table)
    if arguments.markdown:
        put_table(PAGE, table, table=Table.WAL, machine=machine, repetitions=arguments.repeat)
    return 0


def record_number(numbers: Numbers, name: str, what: str, number: float) -> None:
    """Record one measurement."""
    numbers[what][name].append(number)


async def measure(opened: AbstractAsyncContextManager[Log], note: Note, *, seconds: float) -> None:
    """Measure opening, replaying and writing on one backend."""
    async with opened as log:
        count = 0
        for size in OPENED:
            for number in range(count, size, FILLED_AT_ONCE):
                await log.write(number // FILLED_AT_ONCE % TABLES, [bytes(100)] * FILLED_AT_ONCE)
            count = size
            note(f"open, {size:,} entries since the last snapshot, ms", 1000 * await time_reopening(log))
        began = time.monotonic()
        if await log.replay() != count:
            raise RuntimeError("not every entry was replayed")
        note("replay, entries/s", count / (time.monotonic() - began))
        for size in ENTRY_BYTES:
            for batch in BATCH_ENTRIES:
                times = await write_for(log, [bytes(size)] * batch, seconds=seconds)
                case = f"write {size} B, batches of {batch:,}"
                note(f"{case}, entries/s", batch * len(times) / sum(times))
                note(f"{case}, P99, ms", 1000 * last_quantile(times, n=100))
        began = time.monotonic()
        written = await asyncio.gather(
            *(write_for(log, [bytes(100)], table=table, seconds=seconds) for table in range(WRITERS))
        )
        note(
            f"write 100 B one by one, {WRITERS} writers, entries/s", sum(map(len, written)) / (time.monotonic() - began)
        )


async def time_reopening(log: Log) -> float:
    """Return the seconds taken to reopen the log."""
    began = time.monotonic()
    await log.reopen()
    return time.monotonic() - began


async def write_for(log: Log, entries: Sequence[bytes], *, seconds: float, table: int = 0) -> list[float]:
    """Write the same entries repeatedly, and return the duration of each write in seconds."""
    times = []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        await log.write(table, entries)
        times.append(time.monotonic() - began)
    return times


def markdown(numbers: Numbers) -> str:
    """Return a table of medians with one column per backend."""
    names = list(BACKENDS)
    lines = [f"|  | {' | '.join(names)} |", f"| --- {'| ---: ' * len(names)}|"]
    for what, of_backend in numbers.items():
        cells = [f"{statistics.median(of_backend[name]):,.1f}" if name in of_backend else "" for name in names]
        lines.append(f"| {what} | {' | '.join(cells)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    sys.exit(main())
