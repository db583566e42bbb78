"""`Processor(handle_batch=...)` against `handle=`, Quix Streams and a hand-written loop."""

import json
from collections.abc import Iterator
from functools import cache
from typing import Final

from bench.harness.rows import Row, Run, Session, Side
from bench.harness.systems import shared_broker
from bench.rows.processor import fill_topic, new_postgresql, run_worker
from tests.peers.python_packages import locked_packages

_WORKER: Final = "bench.programs.batch_worker"


def _orders(count: int) -> Iterator[tuple[str, str]]:
    """Yield keys and values."""
    for number in range(count):
        customer = f"c{number % 1_000}"
        yield customer, json.dumps({"id": number, "customer": customer, "quantity": 3, "unit_cents": 250})


@cache
def _backlog(session: Session, count: int) -> str:
    return fill_topic(shared_broker(session).address, _orders(count), partitions=4)


@cache
def _billing(side: str, *, orders: int = 200_000) -> Side:
    def prepare(session: Session) -> Run:
        address = shared_broker(session).address
        count = session.size(orders, quick=3_000)
        source = _backlog(session, count)
        packages = locked_packages("quixstreams") if side == "quix" else None  # it needs an older confluent-kafka
        return lambda _: run_worker([_WORKER, new_postgresql(session), side], address, source, count, packages=packages)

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
    Row(
        "processor-batch-memory",
        "Peak memory with `handle_batch=` and COPY, with a backlog of 1,000,000 orders",
        "MB",
        _billing("copy", orders=1_000_000),
        _billing("copy", orders=100_000),
        "A tenth of the backlog",
        figures=("peak_mb", "peak_mb"),
        rounds_max=1,
        is_default=False,
    ),
)
