"""Saves new aggregates with `Application.save`, as a user of the `eventsourcing` library does.

As a program, it is one worker process: `python -m bench.saves SECONDS`, with the application's variables in its
environment. It prints a line when it is ready, starts when it reads a line, and then prints its number of saves.
"""

import os
import subprocess
import sys
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Final
from uuid import UUID

from eventsourcing.application import Application
from eventsourcing.domain import Aggregate

from bench.workloads import MeasurementError
from tests.peers import PROJECT

WARM_UP_SAVES: Final = 20


class Order(Aggregate):
    """An aggregate whose first event takes about 200 bytes."""

    def __init__(self, note: str) -> None:
        self.note = note


def _started(env: Mapping[str, str]) -> Application[UUID]:
    application = Application[UUID](env=dict(env))
    for _ in range(WARM_UP_SAVES):
        application.save(Order("x" * 100))
    return application


def _save_until(application: Application[UUID], end: float) -> int:
    count = 0
    while time.monotonic() < end:
        application.save(Order("x" * 100))
        count += 1
    return count


def _check_recorded(application: Application[UUID], count: int) -> None:
    if (last := application.recorder.max_notification_id()) != count:
        raise MeasurementError(f"the last notification id is {last} after {count} saves")


def in_threads(env: Mapping[str, str], *, threads: int, seconds: float) -> float:
    """Return the saves per second of threads that share one application."""
    with closing(_started(env)) as application, ThreadPoolExecutor(threads) as executor:
        began = time.monotonic()
        count = sum(executor.map(lambda _: _save_until(application, began + seconds), range(threads)))
        rate = count / (time.monotonic() - began)
        _check_recorded(application, WARM_UP_SAVES + count)
        return rate


def in_processes(env: Mapping[str, str], *, processes: int, seconds: float) -> float:
    """Return the saves per second of worker processes that share one log and one store."""
    with ExitStack() as stack:
        workers = []
        for _ in range(processes):
            worker = subprocess.Popen(
                [sys.executable, "-m", "bench.saves", str(seconds)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                cwd=PROJECT,
                env={**os.environ, **env},
            )
            stack.enter_context(worker)
            stack.callback(worker.kill)
            assert worker.stdin is not None
            assert worker.stdout is not None
            if not worker.stdout.readline():
                raise MeasurementError("a worker did not start")
            workers.append((worker.stdin, worker.stdout))
        began = time.monotonic()
        for stdin, _ in workers:
            stdin.write(b"\n")
            stdin.flush()
        count = sum(int(stdout.readline()) for _, stdout in workers)
        rate = count / (time.monotonic() - began)
    with closing(Application[UUID](env={**env, "EXACTLOG_REPLICATE": "n"})) as application:
        _check_recorded(application, processes * WARM_UP_SAVES + count)
    return rate


def main() -> None:
    with closing(_started({})) as application:
        print(flush=True)
        sys.stdin.readline()
        print(_save_until(application, time.monotonic() + float(sys.argv[1])), flush=True)
        sys.stdin.readline()  # its replicator keeps working until every worker has finished


if __name__ == "__main__":
    main()
