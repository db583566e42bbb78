"""Startup time and memory, compared with Apache Kafka. Each round starts new servers."""

import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Final, NamedTuple

from bench.harness.loads import KIB, loadgen, open_transactions
from bench.harness.rows import VALUE, Figures, Row, Session, Side
from bench.harness.systems import KAFKA, new_broker, new_kafka
from tests.peers.probe import resident_mb, wait_for_metadata

SETTLE_S: Final = 1


class Process(NamedTuple):
    """A server that has just started. Its times run from the start of the process to the first Metadata response."""

    address: str
    pid: int
    start_ms: int
    kill_and_restart_ms: Callable[[], int]


Start = Callable[[Session], AbstractContextManager[Process]]


@contextmanager
def _exactlog(session: Session) -> Iterator[Process]:
    def start_ms() -> int:
        return wait_for_metadata(broker.port, pid=broker.ready["pid"]).metadata_ms

    def kill_and_restart_ms() -> int:
        broker.kill()
        broker.start()
        return start_ms()

    with new_broker(session) as broker:
        yield Process(broker.address, broker.ready["pid"], start_ms(), kill_and_restart_ms)


@contextmanager
def _kafka(_: Session) -> Iterator[Process]:
    def kill_and_restart_ms() -> int:
        kafka.kill_and_restart()
        return kafka.start_times.metadata_ms

    with new_kafka() as kafka:
        yield Process(kafka.bootstrap_servers, kafka.pid, kafka.start_times.metadata_ms, kill_and_restart_ms)
        kafka.kill()  # a clean shutdown would only take time


def _side(start: Start, measure: Callable[[Session, Process], Figures]) -> Side:
    def run(session: Session, _seconds: float) -> Figures:
        with start(session) as process:
            return measure(session, process)

    return lambda session: partial(run, session)


def _idle(_: Session, process: Process) -> Figures:
    time.sleep(SETTLE_S)
    return {VALUE: resident_mb(process.pid), "start_ms": process.start_ms}


def _with_open_transactions(session: Session, process: Process) -> Figures:
    open_transactions(process.address, session.size(10_000, quick=100))
    return {VALUE: resident_mb(process.pid)}


def _recovery(session: Session, process: Process) -> Figures:
    loadgen("produce", process.address, topic="large", size=KIB, n=session.size(KIB * KIB, quick=KIB))
    open_transactions(process.address, session.size(1_000, quick=10))
    return {VALUE: process.kill_and_restart_ms()}


def _sides(measure: Callable[[Session, Process], Figures]) -> tuple[Side, Side]:
    return _side(_exactlog, measure), _side(_kafka, measure)


_OURS, _PEER = _sides(_idle)

ROWS: Final = (
    Row("startup", "Start to the first Metadata response", "ms", _OURS, _PEER, KAFKA, ("start_ms", "start_ms")),
    Row("memory-idle", "Idle memory", "MB", _OURS, _PEER, KAFKA),
    Row(
        "memory-open",
        "Memory with 10,000 open transactions over four shared clients",
        "MB",
        *_sides(_with_open_transactions),
        KAFKA,
        rounds_max=1,
    ),
    Row(
        "recovery",
        "Restart after `kill -9`, with 1 GiB and 1,000 open transactions",
        "ms",
        *_sides(_recovery),
        KAFKA,
        is_default=False,
    ),
)
