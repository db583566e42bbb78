"""An erasure by key: its time with one key and with many, its memory at two sizes, and its effect on other topics."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor
from functools import cache, partial
from itertools import count, islice
from pathlib import Path
from threading import Event
from typing import Final

from confluent_kafka import Producer

from bench.harness.loads import COMMIT_P99, KIB, ONE_CLIENT, TIMEOUT_S, client_settings, create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, seconds_of
from bench.harness.systems import UNSYNCED, new_broker, new_folder
from exactlog.backup import erase_keys
from exactlog.client import connect
from tests.peers.probe import peak_mb

CUSTOMERS: Final = 50_000
"""They write in turn, so every segment has records of each, and a thousand of them are in almost every batch."""
RECORD_BYTES: Final = KIB
_STRIDE: Final = 47  # It has no factor in common with the number of customers, so no erasure repeats a key.
_erased = count(0, _STRIDE)


def _fill(session: Session, data: Path, mib: int) -> None:
    with new_broker(session, *UNSYNCED, data=data) as broker:
        create_topic(broker.address, "usage")
        producer = Producer({**client_settings(broker.address), "linger.ms": 20})
        value = b"v" * RECORD_BYTES
        for number in range(mib * KIB * KIB // RECORD_BYTES):
            producer.produce("usage", value, b"customer-%d" % (number % CUSTOMERS))
            if number % 20_000 == 0:
                producer.flush(TIMEOUT_S)
        if producer.flush(TIMEOUT_S):
            raise MeasurementError("records were not acknowledged")


def _erase(address: str, key_count: int) -> None:
    async def run() -> None:
        async with connect(address) as client:
            report = await erase_keys(client, "usage", keys)
        if report.unmatched_keys:
            raise MeasurementError(f"{len(report.unmatched_keys)} keys had no record")

    keys = [b"customer-%d" % (number % CUSTOMERS) for number in islice(_erased, key_count)]
    asyncio.run(run())


@cache
def _filled_broker(session: Session) -> str:
    data = new_folder() / "data"
    _fill(session, data, session.size(256, quick=50))
    return session.enter_context(new_broker(session, data=data)).address


def _erasing(session: Session, key_count: int) -> Run:
    address = _filled_broker(session)
    return lambda _: {VALUE: seconds_of(partial(_erase, address, key_count))}


def _memory(session: Session, gib: int) -> Run:
    def run(_seconds: float) -> Figures:
        data = new_folder() / "data"
        _fill(session, data, session.size(gib * KIB, quick=gib * 50))
        with new_broker(session, data=data) as broker:
            _erase(broker.address, 1_000)
            peak = peak_mb(broker.ready["pid"])
        shutil.rmtree(data)
        return {VALUE: peak}

    return run


def _commits(session: Session, *, is_erasing: bool) -> Run:
    address = _filled_broker(session)

    def run(seconds: float) -> Figures:
        def erase_until_done() -> None:
            while is_erasing and not done.is_set():
                _erase(address, 100)

        done = Event()
        with ThreadPoolExecutor(1) as pool:
            erasing = pool.submit(erase_until_done)
            try:
                figures = ONE_CLIENT(address, 3 * seconds)  # long enough for a search and a rewrite
            finally:
                done.set()
            erasing.result()
        return {VALUE: figures[COMMIT_P99]}

    return run


ROWS: Final = (
    Row(
        "erase-keys",
        "Erase 1,000 keys from 256 MiB",
        "s",
        partial(_erasing, key_count=1_000),
        partial(_erasing, key_count=1),
        "one key",
        is_default=False,
        rounds_max=3,
    ),
    Row(
        "erase-commits",
        "Commit P99 of another topic during an erasure",
        "ms",
        partial(_commits, is_erasing=True),
        partial(_commits, is_erasing=False),
        "without an erasure",
        is_default=False,
        rounds_max=3,
    ),
    Row(
        "erase-memory",
        "The broker's peak memory while it erases 1,000 keys from 4 GiB",
        "MB",
        partial(_memory, gib=4),
        partial(_memory, gib=1),
        "1 GiB",
        is_default=False,
        rounds_max=1,
        timeout_s=900,
    ),
)
