"""Benchmark transactions against Apache Kafka: throughput, commit latency, memory and recovery.

Only one server runs at a time, because even an idle one uses processor time. Each row restarts every system, and
throughput rows first warm it up with the same load. Results are saved to bench/results/ as JSON, and --markdown writes
them to bench/RESULTS.md.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import uuid4

from bench.report import Measurements, Table, describe_machine, text_table, update_page
from bench.run import PAGE, keep
from bench.systems import ALL_SYSTEMS, KAFKA, System, SystemKind, resident, run_by
from bench.workloads import MeasurementError
from tests.peers import PROJECT, PeerMissingError
from tests.peers.go_programs import build_go_program

PRODUCERS = (1, 10, 50, 200)
PARTITIONS = (1, 10, 50)
FLOWS = ("TV2", "TV1")
VALUE_BYTES = 100
CASE_SECONDS = 4
WARM_UP_SECONDS = 4
WARM_UP_IDS = 10_000  # a broker limits the number of transactional ids
OPEN_TRANSACTIONS = 10_000
OPEN_AT_RECOVERY = 1_000
LOG_AT_RECOVERY_BYTES = 1 << 30
OPEN_LOOP_RATE = 10_000
NO_END = 10_000_000  # a transaction count that is never reached, so that the time limit ends a case
INITIALISATIONS = "InitProducerId, new ids, requests/s"


@dataclass(frozen=True)
class TransactionCase:
    """One row: producers that each run single-record transactions in a loop, over some partitions."""

    client: str
    """`raw` for bare protocol requests, or `franz-go` for that library's producer."""
    flow: str
    producers: int
    partitions: int
    rate: int = 0
    """Transactions started per second, in an open loop. 0 runs each producer at full speed."""

    @property
    def name(self) -> str:
        """The name that `--only` matches."""
        rate = f" at {self.rate:,}/s" if self.rate else ""
        return f"txn/{self.client} {self.flow}/{self.producers}x{self.partitions}{rate}"

    @property
    def options(self) -> list[str]:
        """The load generator's arguments."""
        flow = ["-tv2"] if self.flow == "TV2" else []
        return [
            *(["-raw", *flow] if self.client == "raw" else []),
            *("-conc", str(self.producers), "-conns", str(min(self.producers, 4))),
            *("-partitions", str(self.partitions), "-size", str(VALUE_BYTES)),
            *("-rate", str(self.rate)),
        ]


def all_cases() -> Iterator[TransactionCase]:
    """Yield the cases in table order."""
    yield TransactionCase("franz-go", "TV2", producers=1, partitions=1)
    yield TransactionCase("raw", "TV2", producers=50, partitions=4)
    yield TransactionCase("raw", "TV2", producers=200, partitions=50, rate=OPEN_LOOP_RATE)
    for flow in FLOWS:
        for producers in PRODUCERS:
            for partitions in PARTITIONS:
                yield TransactionCase("raw", flow, producers=producers, partitions=partitions)


def main() -> int:
    arguments = parse_arguments()
    systems = ALL_SYSTEMS if arguments.python is None else run_by(arguments.python, ALL_SYSTEMS)
    kinds = [kind for kind in systems if kind is not KAFKA or not arguments.no_peer]
    measurements = Measurements()
    try:
        loadgen = build_go_program(PROJECT / "bench" / "loadgen")
        for repetition in range(arguments.repeat):
            turn = repetition % len(kinds)
            print(f"run {repetition + 1} of {arguments.repeat}", file=sys.stderr)
            measure([*kinds[turn:], *kinds[:turn]], loadgen, measurements, arguments)
    except PeerMissingError as missing:
        print(f"bench: {missing}; --no-peer measures exactlog alone", file=sys.stderr)
        return 1
    machine = describe_machine(arguments.python)
    print(text_table(measurements, kinds))
    keep(measurements, machine)
    if arguments.markdown:
        update_page(PAGE, measurements, kinds, table=Table.TRANSACTIONS, machine=machine, repetitions=arguments.repeat)
    return 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only", default="", metavar="TEXT", help="run only rows whose name contains TEXT, such as 50x4"
    )
    parser.add_argument(
        "--seconds", type=float, default=CASE_SECONDS, help=f"duration of each case (default {CASE_SECONDS})"
    )
    parser.add_argument("--repeat", type=int, default=1, metavar="N", help="repetitions (default 1)")
    parser.add_argument("--no-peer", action="store_true", help="skip Apache Kafka")
    parser.add_argument(
        "--python",
        type=Path,
        metavar="PROGRAM",
        help="run exactlog with this interpreter; it must have the same minor version, as it uses our packages",
    )
    parser.add_argument("--markdown", action="store_true", help=f"write the table into {PAGE.relative_to(PROJECT)}")
    return parser.parse_args()


def measure(
    kinds: Sequence[SystemKind], loadgen: Path, measurements: Measurements, arguments: argparse.Namespace
) -> None:
    """Run one repetition: each case on each system in turn."""
    for case in all_cases():
        if arguments.only not in case.name:
            continue
        for kind in kinds:
            with kind.start() as system:
                run_transactions(loadgen, case, system, seconds=WARM_UP_SECONDS)
                os.sync()  # dirty pages from earlier runs must not slow this one
                result = run_transactions(loadgen, case, system, seconds=arguments.seconds)
            _note(measurements, case, kind, result)
    if arguments.only in INITIALISATIONS:
        for kind in kinds:
            measure_initialisations(loadgen, kind, measurements, seconds=arguments.seconds)
    if arguments.only in "open transactions":
        for kind in kinds:
            measure_open(loadgen, kind, measurements)
    if arguments.only in "recovery":
        for kind in kinds:
            measure_recovery(loadgen, kind, measurements)


def _note(measurements: Measurements, case: TransactionCase, kind: SystemKind, result: dict[str, Any]) -> None:
    measurements.add(f"{case.name}, txn/s", kind, result["ops_per_s"])
    measurements.add(f"{case.name}, commit P50, ms", kind, result["commit_p50_ms"])
    measurements.add(f"{case.name}, commit P99, ms", kind, result["commit_p99_ms"])
    summary = f"{result['ops_per_s']:>10,.0f} txn/s, commit P99 {result['commit_p99_ms']:,.1f} ms"
    print(f"  {case.name:<28} {kind.name:<20} {summary}", file=sys.stderr)


def run_transactions(loadgen: Path, case: TransactionCase, system: System, *, seconds: float) -> dict[str, Any]:
    """Run one case for `seconds`.

    Raises:
        MeasurementError: a transaction failed.
    """
    command = [*_command(loadgen, "txn", system), "-topic", f"txn-{uuid4().hex}", *case.options]
    return run_loadgen([*command, "-n", str(NO_END), "-max", f"{seconds}s"], case.name)


def measure_initialisations(loadgen: Path, kind: SystemKind, measurements: Measurements, *, seconds: float) -> None:
    """Measure InitProducerId requests per second for new transactional ids."""
    with kind.start() as system:
        command = [*_command(loadgen, "init", system), "-conc", "32"]
        run_loadgen([*command, "-n", str(WARM_UP_IDS)], INITIALISATIONS)
        result = run_loadgen([*command, "-n", str(NO_END), "-max", f"{seconds}s"], INITIALISATIONS)
    measurements.add(INITIALISATIONS, kind, result["ops_per_s"])


def measure_open(loadgen: Path, kind: SystemKind, measurements: Measurements) -> None:
    """Measure a server's memory with many open transactions."""
    with kind.start() as system:
        open_transactions(loadgen, system, count=OPEN_TRANSACTIONS)
        measurements.add(f"resident, {OPEN_TRANSACTIONS:,} transactions open, MB", kind, resident(system))


def measure_recovery(loadgen: Path, kind: SystemKind, measurements: Measurements) -> None:
    """Measure the time from kill -9 to the first response, with open transactions and a large log."""
    with kind.start() as system:
        records = LOG_AT_RECOVERY_BYTES // 1_024
        fill = [*_command(loadgen, "produce", system), "-topic", "large", "-size", "1024", "-n", str(records)]
        run_loadgen([*fill, "-max", "300s"], "recovery: fill")
        open_transactions(loadgen, system, count=OPEN_AT_RECOVERY)
        start_ms = system.kill_and_restart_ms()
        measurements.add(f"kill -9 to first Metadata, 1 GiB and {OPEN_AT_RECOVERY:,} open, ms", kind, start_ms)
        began = time.monotonic()
        case = TransactionCase("raw", "TV2", producers=1, partitions=1)
        command = [*_command(loadgen, "txn", system), "-topic", "open", *case.options, "-n", "1"]
        run_loadgen(command, "recovery: one transaction")
        measurements.add(
            "the same to a transaction committed there, ms", kind, start_ms + (time.monotonic() - began) * 1_000
        )


def open_transactions(loadgen: Path, system: System, *, count: int) -> None:
    """Open one-record transactions and leave them open."""
    options = ("-raw", "-tv2", "-n", str(count), "-conc", "32", "-partitions", "10", "-size", str(VALUE_BYTES))
    command = [*_command(loadgen, "opentxns", system), "-topic", "open", *options, "-hold", "0s", "-end", "none"]
    result = run_loadgen([*command, "-max", "300s"], "open transactions")
    if result["ops"] != count:
        raise MeasurementError(f"{result['ops']} of {count} transactions could be opened")


def _command(loadgen: Path, verb: str, system: System) -> list[str]:
    return [str(loadgen), verb, "-broker", system.address, "-pid", str(system.pid)]


def run_loadgen(command: list[str], name: str) -> dict[str, Any]:
    """Run the load generator and return its figures. Raises `MeasurementError` if any operation failed."""
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, text=True)
    if result.returncode != 0:
        raise MeasurementError(f"{name}: {result.stderr.strip()}")
    outcome: dict[str, Any] = json.loads(result.stdout.splitlines()[-1])
    if outcome["errors"]:
        raise MeasurementError(f"{name}: {outcome}")
    return outcome


if __name__ == "__main__":
    sys.exit(main())
