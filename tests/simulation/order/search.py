"""Runs several seeds at a time, each in a thread, on one broker."""

import logging
import os
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from unittest.mock import patch

from demo.environment import isolate
from exactlog.eos.processing.input import merge
from exactlog.eos.processing.serial_dispatch import SerialDispatcher
from exactlog.testing import Broker
from tests.peers.apache_kafka import ApacheKafka
from tests.simulation.order.run import Run, owned
from tests.simulation.search import chosen_seeds

_QUICK_GROUPS = {"group.consumer.heartbeat.interval.ms": "500"}
_KAFKA = _QUICK_GROUPS | {"group.consumer.min.heartbeat.interval.ms": "500"}
_SHARED_BYTES = 150_000
_STALL_S = 60


def search(options):
    isolate(os.environ)
    server = ApacheKafka(properties=_KAFKA) if options.kafka else Broker(config=_QUICK_GROUPS)
    with server as broker, observed() as silences:
        return search_in_threads(options, lambda seed: run_seed(seed, broker.bootstrap_servers, silences))


def search_in_threads(options, run_one):
    """Run the seeds that the command line asks for, and return whether all have passed."""
    seeds, lock, counts, failed = iter(chosen_seeds(options)), threading.Lock(), Counter(), []

    def next_seed():
        with lock:
            return next(seeds, None) if options.keep_going or not failed else None

    def work(_):
        for seed in iter(next_seed, None):
            run = run_one(seed)
            with lock:
                counts.update(run.counts + Counter(["seeds", f"{run.protocol} seeds"]))
            if run.failures:
                failed.append(seed)
                print(f"seed {seed} ({run.protocol}) FAILED: {run.failures[0]}", flush=True)

    with ThreadPoolExecutor(options.jobs) as threads:
        list(threads.map(work, range(options.jobs)))
    print(", ".join(f"{count} {name}" for name, count in counts.most_common()))
    print(f"{counts['seeds']} seeds from {options.seed}, in {time.process_time():.0f} processor-seconds")
    for seed in failed:
        print(f"FAILED: make simulate ARGS='{options.workload}{' --kafka' * options.kafka} --seed {seed}'")
    return not failed


def run_seed(seed, address, silences, *, stall_s=_STALL_S):
    run = Run(seed, address, stall_s=stall_s)
    try:
        run.run()
    except Exception:  # noqa: BLE001  it fails the seed
        run.failures.append(traceback.format_exc())
    run.failures += [each for each in silences if run.group in each]
    return run


@contextmanager
def observed():
    """Shrink the merge, and show each worker's partitions. Yield the warnings about silence, which hide a stall."""
    silences, logger, real_dispatch = [], logging.getLogger("exactlog.eos"), SerialDispatcher.dispatch

    def keep_silence(record):
        if "has fetched nothing" in record.msg:
            silences.append(record.getMessage())

    def dispatch(dispatcher, **options):
        owned.keys = dispatcher._assignment.partitions.keys()
        return real_dispatch(dispatcher, **options)

    with (
        patch.object(merge, "SHARED_BYTES_MAX", _SHARED_BYTES),
        patch.object(SerialDispatcher, "dispatch", dispatch),
        patch.object(logger, "filters", [keep_silence]),
    ):
        yield silences
