"""Run a steady load for half an hour, and check that memory, open files and latency do not grow.

Each iteration opens new connections, writes at a fixed rate and reads the same amount. Concurrently, producers run
multi-partition transactions with group offsets and abort some of them, and a read_committed consumer reads the result.
The first third of the iterations is warm-up. The medians of the last third are compared with those of the middle third.
A successful run ends with `SOAK OK {json}`.
"""

import argparse
import json
import statistics
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from bench.systems import EXACTLOG_COMMIT, System, resident
from tests.peers import PROJECT, PeerMissingError
from tests.peers.go_programs import build_go_program

ROUND_SECONDS = 30
RECORDS_PER_SECOND = 2_000
VALUE_BYTES = 100
RECORDS_PER_ROUND = ROUND_SECONDS * RECORDS_PER_SECOND

TRANSACTIONS_PER_SECOND = 100
TRANSACTIONS_PER_ROUND = ROUND_SECONDS * TRANSACTIONS_PER_SECOND
TRANSACTIONAL_PRODUCERS = 20
PARTITIONS_PER_TRANSACTION = 3
ABORTED_PERCENT = 20
COMMITTED_RECORDS_READ = TRANSACTIONS_PER_ROUND * PARTITIONS_PER_TRANSACTION // 2
"""Committed records to read per iteration. The consumer skips the aborted ones between them."""

VALUES = ("-size", str(VALUE_BYTES))
RECORDS = ("-topic", "soak", "-n", str(RECORDS_PER_ROUND))
COMMITTED = ("-topic", "soak-transactions", "-n", str(COMMITTED_RECORDS_READ), "-isolation", "committed")

RESIDENT_GROWTH_MAX = 1.10
RESIDENT_GROWTH_MB_ALLOWED = 5  # smaller growth is noise
DESCRIPTORS_MORE_MAX = 2
P99_GROWTH_MAX = 2.0


class Iteration(NamedTuple):
    """The broker's measurements after one iteration."""

    resident_mb: float
    descriptors: int
    p99_ms: float
    commit_p99_ms: float


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30)
    minutes = parser.parse_args().minutes
    count = max(3, round(minutes * 60 / ROUND_SECONDS))
    try:
        loadgen = build_go_program(PROJECT / "bench" / "loadgen")
    except PeerMissingError as missing:
        print(f"soak: {missing}", file=sys.stderr)
        return 1
    rounds: list[Iteration] = []
    with EXACTLOG_COMMIT.start() as system:
        for number in range(1, count + 1):
            rounds.append(run_iteration(loadgen, system))
            print(f"iteration {number:>3} of {count}: {describe(rounds[-1])}", flush=True)
    problems = find_growth(rounds)
    for problem in problems:
        print(f"SOAK FAILED: {problem}", file=sys.stderr)
    if not problems:
        print(f"SOAK OK {json.dumps({'minutes': minutes, **rounds[-1]._asdict()})}")
    return 1 if problems else 0


def run_iteration(loadgen: Path, system: System) -> Iteration:
    """Write with and without transactions, read the records back, and measure the broker."""
    with ThreadPoolExecutor(1) as beside:
        transactions = beside.submit(run_transactions, loadgen, system)
        written = run_load(loadgen, system, "produce", *RECORDS, "-rate", str(RECORDS_PER_SECOND), *VALUES)
        ended = transactions.result()
    run_load(loadgen, system, "consume", *RECORDS)
    run_load(loadgen, system, "consume", *COMMITTED)
    descriptors = len(list(Path(f"/proc/{system.pid}/fd").iterdir()))
    return Iteration(resident(system), descriptors, float(written["p99_ms"]), float(ended["commit_p99_ms"]))


def run_transactions(loadgen: Path, system: System) -> dict[str, Any]:
    """Run one iteration's transactions. The ids and groups are reused, because a broker keeps state for each."""
    load = ("-n", str(TRANSACTIONS_PER_ROUND), "-rate", str(TRANSACTIONS_PER_SECOND), *VALUES)
    each = ("-per", str(PARTITIONS_PER_TRANSACTION), "-touch", str(PARTITIONS_PER_TRANSACTION))
    who = ("-conc", str(TRANSACTIONAL_PRODUCERS), "-prefix", "soak", "-group", "soak", "-raw", "-tv2")
    where = ("-topic", "soak-transactions", "-partitions", str(2 * PARTITIONS_PER_TRANSACTION))
    return run_load(loadgen, system, "txn", *where, *who, *load, *each, "-abort", str(ABORTED_PERCENT))


def run_load(loadgen: Path, system: System, verb: str, *options: str) -> dict[str, Any]:
    """Run the load generator once.

    Raises:
        RuntimeError: a record or a transaction was lost or rejected.
    """
    command = [str(loadgen), verb, "-broker", system.address, *options]
    result = subprocess.run(command, capture_output=True, check=True, text=True)
    outcome: dict[str, Any] = json.loads(result.stdout)
    wanted = int(options[options.index("-n") + 1])
    if outcome["errors"] or outcome["ops" if verb == "txn" else "records"] < wanted:
        raise RuntimeError(f"{verb}: {result.stdout}")
    return outcome


def find_growth(rounds: Sequence[Iteration]) -> list[str]:
    """Return a message for each measurement that grew too much."""
    third = len(rounds) // 3
    middle, last = (_medians(part) for part in (rounds[third : 2 * third], rounds[-third:]))
    problems = []
    growth_mb = last.resident_mb - middle.resident_mb
    if growth_mb > RESIDENT_GROWTH_MB_ALLOWED and last.resident_mb > middle.resident_mb * RESIDENT_GROWTH_MAX:
        problems.append(f"memory grew from {middle.resident_mb:.1f} to {last.resident_mb:.1f} MB")
    if last.descriptors > middle.descriptors + DESCRIPTORS_MORE_MAX:
        problems.append(f"open descriptors grew from {middle.descriptors} to {last.descriptors}")
    if last.p99_ms > middle.p99_ms * P99_GROWTH_MAX:
        problems.append(f"the P99 of a write grew from {middle.p99_ms:.1f} to {last.p99_ms:.1f} ms")
    if last.commit_p99_ms > middle.commit_p99_ms * P99_GROWTH_MAX:
        problems.append(f"the P99 of a commit grew from {middle.commit_p99_ms:.1f} to {last.commit_p99_ms:.1f} ms")
    return problems


def describe(seen: Iteration) -> str:
    """Format one iteration's measurements."""
    latencies = f"P99 of a write {seen.p99_ms:.1f} ms, of a commit {seen.commit_p99_ms:.1f} ms"
    return f"{seen.resident_mb:.1f} MB resident, {seen.descriptors} descriptors, {latencies}"


def _medians(rounds: Sequence[Iteration]) -> Iteration:
    return Iteration(*(statistics.median(column) for column in zip(*rounds, strict=True)))


if __name__ == "__main__":
    sys.exit(main())
