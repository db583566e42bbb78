"""Search for an order of events in which a library is wrong."""

import argparse
import importlib
import os
import secrets
import sys

from tests.simulation import virtual_time
from tests.simulation.spark.plan import FAULTS, JOBS

_OWN_SEARCHES = ("processor", "order", "replays", "proxy", "exports", "spark", "outbox")
"""These cannot run on virtual time, so each has its own `search` module."""


def parse_options():
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("workload", choices=["commands", "feeds", "wal", *_OWN_SEARCHES])
    parser.add_argument("--seed", type=int, help="the first seed, instead of a new one; alone, it replays that seed")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--seeds", type=int, help="the number of seeds")
    length.add_argument("--minutes", type=float, help="the length of the search (default: 1)")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument("--steps", action="store_true", help="print the steps of passing seeds too")
    parser.add_argument("--digests", action="store_true", help="print a checksum of each seed's steps")
    parser.add_argument("--real-time", action="store_true", help="use real clocks and threads; a replay can differ")
    parser.add_argument("--store", metavar="URL", help="a disposable event journal store; implies --real-time")
    parser.add_argument(
        "--jobs", type=int, default=8, help="seeds at a time, for processor, order, replays and proxy (default: 8)"
    )
    parser.add_argument("--kafka", action="store_true", help="run the order workload on Apache Kafka")
    parser.add_argument("--postgresql", action="store_true", help="run the outbox on PostgreSQL instead of SQLite")
    processor = parser.add_argument_group("the processor workload, which always runs in real time")
    kinds = ["database", "serial", "concurrent", "blocks"]
    processor.add_argument("--only", nargs="+", choices=kinds, help="skip the seeds of all other kinds")
    processor.add_argument("--mixed", action="store_true", help="skip the seeds whose group has only one protocol")
    processor.add_argument("--lists", action="store_true", help="skip the seeds without a batch handler")
    spark = parser.add_argument_group("the spark workload, which always runs in real time")
    spark.add_argument("--job", nargs="+", choices=JOBS, default=JOBS, help="skip the seeds of all other jobs")
    spark.add_argument("--fault", nargs="+", choices=FAULTS, default=FAULTS, help="skip the seeds of all other faults")
    spark.add_argument("--no-comparison", action="store_true", help="disable Spark's comparison of rerun stages")
    options = parser.parse_args()
    if options.mixed and options.only == ["blocks"]:
        parser.error("no seed of blocks mixes the protocols")
    if options.lists and options.only and not {"database", "serial"} & set(options.only):
        parser.error("only seeds of the kinds database and serial have a batch handler")
    if not any(fault in JOBS[job] for job in options.job for fault in options.fault):
        parser.error("no job of --job has a fault of --fault")
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    options.real_time = options.real_time or options.store is not None
    if options.seeds is None and options.minutes is None:
        options.seeds, options.minutes = (None, 1) if options.seed is None else (1, None)
    if options.seed is None:
        options.seed = secrets.randbelow(10**9)
    return options


def main():
    if os.environ.get("PYTHONHASHSEED") != "0":  # the order of a set of strings depends on it
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | {"PYTHONHASHSEED": "0"})
    options = parse_options()
    if options.workload in _OWN_SEARCHES:
        module = importlib.import_module(f"tests.simulation.{options.workload}.search")
        sys.exit(0 if module.search(options) else 1)
    if not options.real_time:
        virtual_time.install()
    from tests.simulation.search import search

    workload = importlib.import_module(f"tests.simulation.{options.workload}.workload")
    sys.exit(0 if search(workload, options) else 1)


if __name__ == "__main__":
    main()
