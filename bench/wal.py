"""The blocking write-ahead log, compared with a SQLite table that syncs every commit."""

import itertools
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from bench.rows import P99, VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms, p99
from bench.systems import new_folder, shared_broker
from exactlog.wal import Wal

ENTRY: Final = bytes(100)
BATCH_ENTRIES: Final = 1_000
TABLES: Final = 8
PEER: Final = "SQLite, `synchronous=FULL`"


class Log(NamedTuple):
    """A new log. `write` returns when a table's entries are durable, and `replay` reads and counts all entries."""

    write: Callable[[int, Sequence[bytes]], object]
    replay: Callable[[], int]


def _region(session: Session, url: str) -> Log:
    region = session.enter_context(Wal.open_sync(url)).open_region(1, create=True)
    return Log(region.write, lambda: sum(1 for _ in region.scan()))


def _embedded(session: Session) -> Log:
    return _region(session, f"embedded:{new_folder()}/log")


def _served(session: Session) -> Log:
    return _region(session, f"kafka://{shared_broker(session).address}")


def _sqlite(session: Session) -> Log:
    database, sequences = session.enter_context(closing(sqlite3.connect(new_folder() / "log"))), itertools.count()
    database.execute("PRAGMA journal_mode=WAL")
    database.execute("PRAGMA synchronous=FULL")
    database.execute("CREATE TABLE log (tbl INTEGER, seq INTEGER, payload BLOB, PRIMARY KEY (tbl, seq))")

    def write(table: int, entries: Sequence[bytes]) -> None:
        with database:
            database.executemany(
                "INSERT INTO log VALUES (?, ?, ?)", [(table, next(sequences), each) for each in entries]
            )

    return Log(write, lambda: sum(1 for _ in database.execute("SELECT tbl, seq, payload FROM log ORDER BY rowid")))


def _writes(open_log: Callable[[Session], Log], session: Session) -> Run:
    write = partial(open_log(session).write, 0, [ENTRY])

    def run(seconds: float) -> Figures:
        latencies = latencies_ms(write, seconds)
        return {VALUE: 1000 * len(latencies) / sum(latencies), P99: p99(latencies)}

    write()
    return run


def _replays(open_log: Callable[[Session], Log], session: Session) -> Run:
    log, batches = open_log(session), session.size(400, quick=10)
    for number in range(batches):
        log.write(number % TABLES, [ENTRY] * BATCH_ENTRIES)

    def run(_seconds: float) -> Figures:
        began = time.perf_counter()
        if (count := log.replay()) != batches * BATCH_ENTRIES:
            raise MeasurementError(f"{count} of {batches * BATCH_ENTRIES} entries were replayed")
        return {VALUE: count / (time.perf_counter() - began)}

    return run


_PEER_WRITES: Final = partial(_writes, _sqlite)

ROWS: Final = (
    Row(
        "wal-write",
        "WAL, single 100-byte writes, embedded",
        "writes/s",
        partial(_writes, _embedded),
        _PEER_WRITES,
        PEER,
    ),
    Row("wal-served", "WAL, single 100-byte writes, served", "writes/s", partial(_writes, _served), _PEER_WRITES, PEER),
    Row(
        "wal-replay",
        "WAL replay entry by entry, written in batches of 1,000, embedded",
        "entries/s",
        partial(_replays, _embedded),
        partial(_replays, _sqlite),
        "SQLite",
    ),
)
