"""How late a `Processor` handles its timeouts, and what those cost that are not due."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Final

from confluent_kafka import Producer

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic
from bench.harness.rows import Figures, MeasurementError, Row, Run, Session
from bench.harness.systems import shared_broker
from bench.rows.processor import fill_topic
from tests.peers import PROJECT

_TICKS_PER_S: Final = 100


@contextmanager
def _worker(*arguments: object) -> Iterator[IO[str]]:
    """Start a worker, and yield its output."""
    command = [sys.executable, "-m", "bench.programs.timeout_worker", *map(str, arguments)]
    with subprocess.Popen(command, cwd=PROJECT, stdout=subprocess.PIPE, text=True) as worker:
        assert worker.stdout is not None
        try:
            yield worker.stdout
        finally:
            worker.kill()


def _figures(output: IO[str]) -> Figures:
    if not (line := output.readline()):
        raise MeasurementError("the worker failed")
    figures: Figures = json.loads(line)
    return figures


def _lateness(session: Session) -> Run:
    address = shared_broker(session).address
    rate, seconds = session.size(10_000, quick=1_000), session.size(10, quick=1)

    def run(_seconds: float) -> Figures:
        orders, producer = fill_topic(address, [("first", "")]), Producer(client_settings(address))
        with _worker("lateness", address, orders, create_topic(address), rate * seconds) as output:
            output.readline()  # it has handled the first order's timeout
            began = time.monotonic()
            for tick in range(seconds * _TICKS_PER_S):
                time.sleep(max(began + tick / _TICKS_PER_S - time.monotonic(), 0))
                for number in range(rate // _TICKS_PER_S):
                    producer.produce(orders, key=f"{tick}-{number}")
                producer.poll(0)
            if producer.flush(TIMEOUT_S) or time.monotonic() > began + seconds + 1:
                raise MeasurementError("the orders were not written at their rate")
            figures = _figures(output)
        if figures["earliest_ms"] < 0:
            raise MeasurementError("a timeout was early")
        return figures

    return run


def _waiting(session: Session) -> Run:
    address = shared_broker(session).address
    timeouts = fill_topic(address, ((str(each), "x" * 100) for each in range(session.size(1_000_000, quick=3_000))))

    def run(_seconds: float) -> Figures:
        orders = fill_topic(address, [("first", "")])
        with _worker("wait", address, orders, timeouts, session.size(10, quick=1)) as output:
            return _figures(output)

    return run


ROWS: Final = (
    Row(
        "timeouts-lateness",
        "Median lateness of a Processor that sets and handles 10,000 timeouts a second",
        "ms",
        _lateness,
        figures=("median_ms", "median_ms"),
    ),
    Row(
        "timeouts-memory",
        "Peak memory of a Processor while 1,000,000 timeouts of 100 bytes wait",
        "MB",
        _waiting,
        figures=("peak_mb", "peak_mb"),
    ),
    Row(
        "timeouts-idle",
        "Processor time of a worker while 1,000,000 timeouts wait",
        "% of a core",
        _waiting,
        figures=("core_percent", "core_percent"),
    ),
)
