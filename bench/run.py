"""Benchmark exactlog against Apache Kafka: produce, consume, small requests, startup time and memory.

Each repetition restarts all servers and rotates their order. The table shows medians. Results are saved to
bench/results/ as JSON, and --markdown writes them to bench/RESULTS.md.
"""

import argparse
import json
import os
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from bench.report import Measurements, Table, describe_machine, text_table, update_page
from bench.systems import ALL_SYSTEMS, EXACTLOG_COMMIT, KAFKA, System, SystemKind, embedded_start_ms, resident
from bench.workloads import REQUESTS, Case, Load, all_cases, run_rebalance, run_requests
from tests.peers import PROJECT, PeerMissingError
from tests.peers.go_programs import build_go_program

RESULTS = PROJECT / "bench" / "results"
PAGE = PROJECT / "bench" / "RESULTS.md"
SETTLE_SECONDS = 2  # the wait between startup and reading memory use


def main() -> int:
    arguments = parse_arguments()
    kinds = [kind for kind in ALL_SYSTEMS if kind is not KAFKA or not arguments.no_peer]
    cases = [case for case in all_cases(quick=arguments.quick) if arguments.only in case.name]
    repetitions = arguments.repeat or (1 if arguments.quick else 3)
    measurements, requests = Measurements(), Measurements()
    try:
        load = Load(build_go_program(PROJECT / "bench" / "loadgen"), filled={})
        for repetition in range(repetitions):
            turn = repetition % len(kinds)
            print(f"run {repetition + 1} of {repetitions}", file=sys.stderr)
            measure([*kinds[turn:], *kinds[:turn]], cases, load, measurements, requests=requests, arguments=arguments)
    except PeerMissingError as missing:
        print(f"bench: {missing}; --no-peer measures exactlog alone", file=sys.stderr)
        return 1
    machine = describe_machine()
    for table, measured in ((Table.LOG, measurements), (Table.REQUESTS, requests)):
        if not list(measured) or (table is Table.LOG and not cases):
            continue
        print(text_table(measured, kinds))
        keep(measured, machine)
        if arguments.markdown:
            update_page(PAGE, measured, kinds, table=table, machine=machine, repetitions=repetitions)
    return 0


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="run once with a tenth of the records, as a smoke test")
    parser.add_argument(
        "--only", default="", metavar="TEXT", help="run only cases whose name contains TEXT, such as 64K/franz-go"
    )
    parser.add_argument("--repeat", type=int, metavar="N", help="repetitions (default 3, or 1 with --quick)")
    parser.add_argument("--no-peer", action="store_true", help="skip Apache Kafka")
    parser.add_argument("--markdown", action="store_true", help=f"write the table into {PAGE.relative_to(PROJECT)}")
    return parser.parse_args()


def measure(
    kinds: Sequence[SystemKind],
    cases: Sequence[Case],
    load: Load,
    measurements: Measurements,
    *,
    requests: Measurements,
    arguments: argparse.Namespace,
) -> None:
    """Run one repetition: start all systems, then run each case on each system in turn."""
    with ExitStack() as stack:
        systems: dict[SystemKind, System] = {}
        for kind in kinds:
            system = systems[kind] = stack.enter_context(kind.start())
            time.sleep(SETTLE_SECONDS)
            measurements.add("start to first Metadata, ms", kind, system.start_ms)
            measurements.add("resident, idle, MB", kind, resident(system))
        measurements.add("start embedded, ms", EXACTLOG_COMMIT, embedded_start_ms())
        for system in systems.values():
            load.warm_up(system)
        for case in cases:
            for kind in (kind for kind in kinds if case.concerns(kind)):
                os.sync()  # one system's dirty pages must not slow the next
                result = load.run(case, systems[kind])
                measurements.add(f"{case.name}, records/s", kind, result["records_per_s"])
                print(f"  {case.name:<28} {kind.name:<20} {result['records_per_s']:>12,.0f} records/s", file=sys.stderr)
        measure_requests(systems, requests, only=arguments.only, quick=arguments.quick)
        for kind in kinds:
            measurements.add("resident, after all that, MB", kind, resident(systems[kind]))


def measure_requests(systems: dict[SystemKind, System], measurements: Measurements, *, only: str, quick: bool) -> None:
    """Measure small requests and a group rebalance."""
    for what in REQUESTS:
        for kind, system in systems.items():
            if only in f"requests/{what}":
                number = run_requests(what, system, quick=quick)
                measurements.add(f"requests/{what}, requests/s", kind, number)
                print(f"  requests/{what:<19} {kind.name:<20} {number:>12,.0f} requests/s", file=sys.stderr)
    for kind, system in systems.items():
        if only in "requests/group rebalance":
            measurements.add("group rebalance, 10 members and one more, ms", kind, run_rebalance(system))


def keep(measurements: Measurements, machine: dict[str, str]) -> Path:
    """Save every measurement as JSON, and return the file's path."""
    RESULTS.mkdir(exist_ok=True)
    path = RESULTS / f"{datetime.now(UTC):%Y-%m-%dT%H%M%S.%fZ}.json"
    path.write_text(json.dumps({"machine": machine, "measurements": measurements.as_json()}, indent=1) + "\n")
    print(f"\nsaved to {path.relative_to(PROJECT)}", file=sys.stderr)
    return path


if __name__ == "__main__":
    sys.exit(main())
