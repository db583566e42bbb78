"""`Processor(handle_batch=...)` against `handle=`, Quix Streams and a hand-written loop."""

import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from typing import Final

from confluent_kafka import Producer

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic
from bench.harness.rows import Figures, Row, Run, Session, Side
from bench.harness.systems import shared_broker
from bench.rows.processor import fill_topic, new_postgresql, new_sqlite, run_worker
from tests.peers.python_packages import locked_packages

_WORKER: Final = "bench.programs.batch_worker"
_LIVE_RATE: Final = 5_000
_LIVE_STEP_S: Final = 0.002


def _orders(count: int, bad_every: int = 0) -> Iterator[tuple[str, str]]:
    """Yield keys and values. A bad order has no price."""
    for number in range(count):
        customer = f"c{number % 1_000}"
        cents = None if bad_every and number % bad_every == 0 else 250
        yield customer, json.dumps({"id": number, "customer": customer, "quantity": 3, "unit_cents": cents})


@cache
def _backlog(session: Session, count: int, bad_every: int) -> str:
    return fill_topic(shared_broker(session).address, _orders(count, bad_every), partitions=4)


def _no_database(_session: Session) -> str:
    return ""


@cache
def _billing(
    side: str, database: Callable[[Session], str] = new_postgresql, *, orders: int = 200_000, bad_every: int = 0
) -> Side:
    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = session.size(orders, quick=3_000)
        source = _backlog(session, count, bad_every)
        good = count - (count // bad_every if bad_every else 0)
        packages = locked_packages("quixstreams") if side == "quix" else None  # it needs an older confluent-kafka
        return lambda _: run_worker(
            [_WORKER, database(session), side, "backlog", str(count)], address, source, good, packages=packages
        )

    return prepare


def _send_paced(address: str, topic: str, count: int) -> None:
    producer = Producer(client_settings(address))
    began = time.monotonic()
    for number, (key, value) in enumerate(_orders(count)):
        if time.monotonic() < began + number / _LIVE_RATE:
            time.sleep(_LIVE_STEP_S)
        producer.produce(topic, value, key)
        producer.poll(0)
    producer.flush(TIMEOUT_S)


def _live(side: str) -> Side:
    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = session.size(8 * _LIVE_RATE, quick=1_000)

        def run(_seconds: float) -> Figures:
            source = create_topic(address, partitions=48)
            with ThreadPoolExecutor(1) as thread:
                thread.submit(_send_paced, address, source, count)
                return run_worker([_WORKER, new_postgresql(session), side, "live", str(count)], address, source, count)

        return run

    return prepare


_HANDLE: Final = "The same with `handle=`"
_QUIX: Final = "Quix Streams' PostgreSQL sink, whose rows are at least once"
_LOOP: Final = "An at-least-once loop"
_WORK: Final = "Bill orders with `handle_batch=`"
ROWS: Final = (
    *(
        Row(
            f"processor-batch-{form}-{name}",
            f"{_WORK}, and write a row for each to PostgreSQL with {statement}",
            "records/s",
            _billing(form),
            peer,
            peer_name,
        )
        for form, statement, name, peer, peer_name in [
            ("copy", "COPY", "loop", _billing("by-hand-copy"), _LOOP),
            ("copy", "COPY", "handle", _billing("handle", orders=20_000), _HANDLE),
            ("copy", "COPY", "quix", _billing("quix"), _QUIX),
            ("unnest", "`unnest`", "quix", _billing("quix"), _QUIX),
            ("executemany", "`executemany`", "quix", _billing("quix"), _QUIX),
            ("executemany", "`executemany`", "loop", _billing("by-hand-executemany"), _LOOP),
        ]
    ),
    *(
        Row(
            f"processor-batch-{name}",
            f"{_WORK}, {work}",
            "records/s",
            _billing("executemany", database, orders=orders, bad_every=bad_every),
            _billing("handle", database, orders=orders, bad_every=bad_every),
            _HANDLE,
        )
        for name, work, database, orders, bad_every in [
            ("plain", "without a database", _no_database, 100_000, 0),
            ("sqlite", "and write a row for each to SQLite", new_sqlite, 100_000, 0),
            ("bad-postgresql", "with PostgreSQL and `retries=0`; 1% are bad", new_postgresql, 10_000, 100),
            ("bad-sqlite", "with SQLite and `retries=0`; 1% are bad", new_sqlite, 20_000, 100),
            ("bad-plain", "without a database and with `retries=0`; 1% are bad", _no_database, 100_000, 100),
        ]
    ),
    Row(
        "processor-batch-live",
        f"Processor time for an order with `handle_batch=` and COPY, at {_LIVE_RATE:,} a second in 48 partitions",
        "µs",
        _live("copy"),
        _live("handle"),
        _HANDLE,
        figures=("cpu_us", "cpu_us"),
        rounds_max=1,
    ),
    Row(
        "processor-batch-memory",
        "Peak memory with `handle_batch=` and COPY, with a backlog of 1,000,000 orders",
        "MB",
        _billing("copy", orders=1_000_000),
        _billing("copy", orders=100_000),
        "A tenth of the backlog",
        figures=("peak_mb", "peak_mb"),
        rounds_max=1,
    ),
)
