"""`Processor(concurrency=100)` with a handler that waits, against the best possible rate and against FastStream."""

from collections.abc import Callable
from functools import cache
from random import Random
from typing import Final

from bench.harness.rows import VALUE, Row, Run, Session, Side
from bench.harness.systems import shared_broker
from bench.programs.slow_handler_worker import CONCURRENCY
from bench.rows.processor import fill_topic, run_worker

_KEYS: Final = 10_000
_ORDERS: Final = 10_000
_Waits = Callable[[int], float]
"""Returns the seconds that the call for the order with this number waits."""


def _even(_number: int) -> float:
    return 0.1


def _stuck(number: int) -> float:
    return 0.0 if number else 10.0


@cache
def _backlog(session: Session, count: int, partitions: int, waits: _Waits) -> str:
    random = Random(0)
    records = ((str(random.randrange(_KEYS)), f"{waits(number):100}") for number in range(count))
    return fill_topic(shared_broker(session).address, records, partitions=partitions)


def _waiting(kind: str, partitions: int, waits: _Waits = _even, orders: int = _ORDERS) -> Side:
    def prepare(session: Session) -> Run:
        count = session.size(orders, quick=300)
        source = _backlog(session, count, partitions, waits)
        return lambda _: run_worker(
            ["bench.programs.slow_handler_worker", kind], shared_broker(session).address, source, count
        )

    return prepare


def _limit(_session: Session) -> Run:
    """Compute the rate at which 100 calls are always in progress."""
    return lambda _seconds: {VALUE: CONCURRENCY / _even(0)}


_WORK: Final = "Processor with `concurrency=100`, whose calls wait 100 ms"
ROWS: Final = (
    Row(
        "slow-handler-threads",
        f"{_WORK}: threads, eight partitions",
        "records/s",
        _waiting("plain", 8),
        _limit,
        "100 divided by the wait",
    ),
    Row(
        "slow-handler-faststream",
        f"{_WORK}: tasks, eight partitions",
        "records/s",
        _waiting("async", 8),
        _waiting("faststream", 8),
        "FastStream with `faststream-concurrent-aiokafka`, at least once",
    ),
    Row(
        "slow-handler-memory",
        "Peak memory of Processor with `concurrency=100`, with 500,000 orders behind a call of 10 s",
        "MB",
        _waiting("async", 1, _stuck, 500_000),
        _waiting("async", 1, _stuck, 50_000),
        "A tenth of the backlog",
        figures=("peak_mb", "peak_mb"),
        rounds_max=1,
        is_default=False,
    ),
)
