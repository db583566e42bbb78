"""Runs several seeds at a time, each in a thread, on one broker."""

import logging
import os
import traceback
from contextlib import contextmanager
from unittest.mock import patch

from demo.environment import isolate
from exactlog.eos.processing.positions.tracker import PositionTracker
from exactlog.eos.runtime.interruptions import DatabaseOutageError
from exactlog.testing import Broker
from tests.simulation.order.search import search_in_threads
from tests.simulation.replays.run import Run

BROKER_CONFIG = {"group.min.session.timeout.ms": 1_000, "group.consumer.heartbeat.interval.ms": 200}
_STALL_S = 60


def search(options):
    isolate(os.environ)
    with Broker(config=BROKER_CONFIG) as broker, failing_starts() as runs:
        return search_in_threads(options, lambda seed: run_seed(seed, broker, runs))


def run_seed(seed, broker, runs, *, stall_s=_STALL_S):
    run = Run(seed, broker, stall_s=stall_s)
    runs[run.group] = run
    try:
        run.run()
    except Exception:  # noqa: BLE001  it fails the seed
        run.failures.append(traceback.format_exc())
    return run


@contextmanager
def failing_starts():
    """Let each seed fail the starts of its own workers. Yield the dictionary for the seeds' runs, by their groups."""
    runs, real_start = {}, PositionTracker.start

    def start(tracker, consumer, partitions):
        fault = runs[tracker._options.group].start_fault()
        if fault == "database":
            raise DatabaseOutageError("database is locked")
        available = sorted(partitions)[fault == "partition" :]
        return real_start(tracker, consumer, available) if available else {}

    with (
        patch.object(PositionTracker, "start", start),
        patch.object(logging.getLogger("exactlog.eos"), "disabled", new=True),
    ):
        yield runs
