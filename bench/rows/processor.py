"""`Processor` against a hand-written loop, its latency, order and memory, and the slowest case of a fault sweep."""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from confluent_kafka import Producer

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic, delete_topic, end_offset
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, Side
from bench.harness.systems import shared_broker
from tests.peers import PROJECT
from tests.peers.postgresql import PostgreSQL
from tests.peers.python_packages import locked_packages

_LINE: Final = {"sku": "tea-green-100g", "count": 2, "cents": 450, "note": "x" * 40}
_SAMPLED_TRACE: Final = {"traceparent": f"00-{1:032x}-{1:016x}-01"}


def _order(number: int, lines: int = 0) -> str:
    """Return an order of about 100 bytes, and as many again for each line."""
    order = {"item": f"tea-{number % 1_000}", "count": number % 7, "price": number, "note": "x" * 40}
    return json.dumps(order | {"lines": [_LINE] * lines} if lines else order)


def fill_topic(
    address: str, records: Iterable[tuple[str, str]], *, partitions: int = 1, headers: Mapping[str, str] | None = None
) -> str:
    """Create a topic with these keys and values, and return its name."""
    topic = create_topic(address, partitions=partitions)
    producer = Producer(client_settings(address) | {"queue.buffering.max.messages": 0})
    for key, value in records:
        producer.produce(topic, value, key, headers=[*(headers or {}).items()])
        producer.poll(0)
    if producer.flush(TIMEOUT_S):
        raise MeasurementError("the backlog was not delivered")
    return topic


def run_worker(
    command: Sequence[str], address: str, source: str, count: int, *, packages: Path | None = None
) -> Figures:
    """Run a module that copies a backlog to a new topic, and return the figures that it prints."""
    target = create_topic(address)
    figures: Figures = json.loads(_python(*command, address, source, target, str(count), packages=packages))
    if end_offset(address, target) < count:
        raise MeasurementError("some orders have no invoice")
    delete_topic(address, target)
    return figures


@cache
def _backlog(session: Session, count: int, *, has_trace: bool, lines: int) -> str:
    orders = ((str(number), _order(number, lines)) for number in range(count))
    return fill_topic(shared_broker(session).address, orders, headers=_SAMPLED_TRACE if has_trace else None)


@cache
def _server(session: Session) -> PostgreSQL:
    return session.enter_context(PostgreSQL(is_durable=True))


def new_postgresql(session: Session) -> str:
    return _server(session).create_database()


def new_sqlite(session: Session) -> str:
    return f"sqlite:///{session.enter_context(TemporaryDirectory())}/billing.db"


def _copying(
    loop: str,
    *,
    times: int = 1,
    orders: int = 100_000,
    database: Callable[[Session], str] | None = None,
    has_trace: bool = False,
    lines: int = 0,
    packages: str = "",
) -> Side:
    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = times * session.size(orders, quick=3_000)
        source = _backlog(session, count, has_trace=has_trace, lines=lines)
        folder = locked_packages(packages) if packages else None

        def run(_seconds: float) -> Figures:
            worker = (
                ["bench.programs.processor_worker"]
                if database is None
                else ["bench.programs.sql_processor_worker", database(session)]
            )
            return run_worker([*worker, loop], address, source, count, packages=folder)

        return run

    return prepare


def _live(side: str) -> Side:
    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = session.size(60, quick=5)
        return lambda _: run_worker(["bench.programs.live_worker", side], address, create_topic(address), count)

    return prepare


@cache
def _merging(topics: int, partitions: int = 48) -> Side:
    """Spread a backlog over this many topics and partitions in all, so that their records alternate in time."""

    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = session.size(1_000_000, quick=3_000)
        names = [create_topic(address, partitions=partitions // topics) for _ in range(topics)]
        producer = Producer(client_settings(address) | {"queue.buffering.max.messages": 0})
        start_ms = int(time.time() * 1000) - count
        for number in range(count):
            partition, topic = divmod(number % partitions, topics)
            producer.produce(names[topic], _order(number), partition=partition, timestamp=start_ms + number)
            producer.poll(0)
        if producer.flush(TIMEOUT_S):
            raise MeasurementError("the backlog was not delivered")
        return lambda _: json.loads(_python("bench.programs.merge_worker", address, str(count), *names))

    return prepare


def _slowest_case(session: Session) -> Run:
    cases = "freeze-EndTxn" if session.options.is_quick else "billed_once"

    def run(_seconds: float) -> Figures:
        shown = _python("pytest", "examples/billing", "-p", "no:cacheprovider", "--durations=0", "-k", cases)
        return {VALUE: max(map(float, re.findall(r"([\d.]+)s call", shown)))}

    return run


def _python(module: str, *arguments: str, packages: Path | None = None) -> str:
    environment = None if packages is None else os.environ | {"PYTHONPATH": str(packages)}
    ran = subprocess.run(
        [sys.executable, "-m", module, *arguments],
        cwd=PROJECT,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    if ran.returncode:
        raise MeasurementError(f"{module} failed: {ran.stdout}{ran.stderr}")
    return ran.stdout


_PROCESSOR: Final = _copying("processor")
_WITH_SQLITE: Final = _copying("processor", database=new_sqlite)
_WITH_SQLITE_TENFOLD: Final = _copying("processor", times=10, database=new_sqlite)
_LONG_PROCESSOR: Final = _copying("processor", times=5)
_LOOP: Final = _copying("by-hand", times=5)
_LOOP_NAME: Final = "A hand-written loop with 10,000 in a transaction"
_QUIX: Final = _copying("quix", times=2, packages="quixstreams")
_FASTSTREAM: Final = _copying("faststream", times=2, packages="faststream")
ROWS: Final = (
    *(
        Row(
            f"processor{name}",
            "Bill JSON orders with a typed handler, up to 10,000 in a transaction",
            "records/s",
            _LONG_PROCESSOR,
            peer,
            peer_name,
        )
        for name, peer, peer_name in [
            ("", _LOOP, _LOOP_NAME),
            (
                "-short-transactions",
                _copying("by-hand-short", times=5),
                "A hand-written loop with 1,000 in a transaction",
            ),
            ("-msgspec", _copying("by-hand-msgspec", times=5), f"{_LOOP_NAME}, and msgspec in place of `json`"),
            ("-quix", _QUIX, "Quix Streams, exactly once"),
            ("-faststream", _FASTSTREAM, "FastStream in batches, at least once and without keys"),
        ]
    ),
    *(
        Row(f"processor-{name}", f"Bill JSON orders {how}", "records/s", ours, peer, _LOOP_NAME, is_default=False)
        for name, how, ours, peer in [
            ("pydantic", "as pydantic models", _copying("pydantic", times=5), _LOOP),
            ("lists", "in lists of dicts", _copying("lists", times=5), _LOOP),
            ("untyped", "with a handler that calls `json` itself", _copying("untyped", times=5), _LOOP),
            (
                "large",
                "of 10 KB",
                _copying("processor", orders=20_000, lines=100),
                _copying("by-hand", orders=20_000, lines=100),
            ),
        ]
    ),
    Row(
        "processor-latency",
        "Median time from a single order to its committed invoice, with Processor",
        "ms",
        _live("processor"),
        _live("by-hand"),
        "A hand-written loop",
    ),
    *(
        Row(
            f"processor-merge-{name}",
            f"{work} of Processor with an empty handler, behind two topics with 48 partitions in all",
            unit,
            _merging(2),
            _merging(1),
            "One topic, which is not merged",
            figures=(figure, figure),
        )
        for name, work, unit, figure in [
            ("time", "Time for a record", "µs", "record_us"),
            ("memory", "Peak memory", "MB", "peak_mb"),
        ]
    ),
    Row(
        "processor-tracing",
        "Bill JSON orders with `tracing=True`, with every trace sampled",
        "records/s",
        _copying("traced", has_trace=True),
        _copying("by-hand-traced", has_trace=True),
        "A hand-written loop that makes the same spans",
    ),
    Row(
        "processor-memory",
        "Peak memory of Processor, with a backlog of 1,000,000 orders",
        "MB",
        _copying("processor", times=10),
        _PROCESSOR,
        "A tenth of the backlog",
        figures=("peak_mb", "peak_mb"),
        is_default=False,
    ),
    Row(
        "processor-postgresql",
        "Bill orders with Processor, and write a row and a total for each to PostgreSQL",
        "records/s",
        _copying("processor", orders=20_000, database=new_postgresql),
        _copying("by-hand", orders=20_000, database=new_postgresql),
        "An at-least-once loop",
    ),
    Row(
        "processor-sqlite",
        "Bill orders with Processor, and write a row and a total for each to SQLite",
        "records/s",
        _WITH_SQLITE,
        _copying("by-hand", database=new_sqlite),
        "An at-least-once loop",
    ),
    *(
        Row(
            f"processor-sql-{name}",
            f"{work} of Processor with SQLite, with a backlog of 1,000,000 orders",
            unit,
            _WITH_SQLITE_TENFOLD,
            _WITH_SQLITE,
            "A tenth of the backlog",
            figures=(figure, figure),
            rounds_max=1,
            is_default=False,
        )
        for name, work, unit, figure in [
            ("memory", "Peak memory", "MB", "peak_mb"),
            ("state", "Largest stored state", "kB", "state_kb"),
        ]
    ),
    Row(
        "sweep",
        "The slowest case of a fault sweep, with a session timeout of 10 s",
        "s",
        _slowest_case,
        rounds_max=1,
        is_default=False,
    ),
)
