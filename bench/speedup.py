"""Compare the broker's transactions with an earlier checkout, and produce and consume with Kafka at equal durability.

The two sides of a row run in turn, and the table shows their medians. It takes about three minutes.

    git worktree add ../baseline REVISION && make -C ../baseline compile
    python -m bench.speedup ../baseline
"""

import argparse
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache, partial
from pathlib import Path
from uuid import uuid4

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench import bytecodes
from bench.compare import HEADING, PAGE, markdown_table, measure_all
from bench.report import Table, aligned, describe_machine, put_table
from bench.rows import Durations, Goal, Row, Sides
from bench.systems import EXACTLOG_COMMIT, EXACTLOG_NONE, ExactlogServer, KafkaServer, System, SystemKind
from bench.transactions import TransactionCase, run_transactions
from bench.workloads import Case, Load, Verb
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program

PRODUCERS, PARTITIONS = 200, 50
COUNTED_TRANSACTIONS = 2_000
RECORDS_PER_RUN_SECOND = 80_000
LEVEL = 1.05
"""Kafka's rate is level when two runs in a row exceed the best earlier one by less than this factor."""

Workload = Callable[[System, float], float]
"""Runs a load on a server for about this many seconds, and returns the rate."""


@cache
def _load() -> Load:
    return Load(build_go_program(PROJECT / "bench" / "loadgen"), filled={})


def _case(verb: Verb, seconds: float) -> Case:
    return Case(verb, 1024, 64 * 1024, "franz-go", int(RECORDS_PER_RUN_SECOND * seconds))


def _transact(flow: str, system: System, seconds: float) -> float:
    case = TransactionCase("raw", flow, PRODUCERS, PARTITIONS)
    return float(run_transactions(_load().loadgen, case, system, seconds=seconds)["ops_per_s"])


def _produce(system: System, seconds: float, *, is_synced: bool) -> float:
    topic, admin = f"bench-{uuid4().hex}", AdminClient({"bootstrap.servers": system.address, "log_level": 0})
    config = {"flush.messages": "1"} if is_synced and isinstance(system, KafkaServer) else {}
    admin.create_topics([NewTopic(topic, 1, 1, config=config)])[topic].result()
    case = _case("produce", seconds if is_synced else 2 * seconds)
    rate = float(_load().produce(case, system, topic=topic)["records_per_s"])
    admin.delete_topics([topic])[topic].result()
    return rate


def _consume(system: System, seconds: float) -> float:
    return float(_load().run(_case("consume", 3 * seconds), system)["records_per_s"])


@contextmanager
def _against_baseline(baseline: Path, flow: str, durations: Durations) -> Iterator[Sides]:
    with ExactlogServer(()) as ours, ExactlogServer((), checkout=baseline) as peer:
        for system in (ours, peer):
            _transact(flow, system, min(1, durations.run_s))
        yield Sides(partial(_transact, flow, ours, durations.run_s), partial(_transact, flow, peer, durations.run_s))


@cache
def _bytecodes(checkout: Path, transactions: int) -> float:
    case = TransactionCase("raw", "TV2", PRODUCERS, PARTITIONS)
    return sum(bytecodes.count(case, [], transactions=transactions, checkout=checkout).values())


@contextmanager
def _against_kafka(
    start_kafka: Callable[[], System], kind: SystemKind, workload: Workload, durations: Durations
) -> Iterator[Sides]:
    kafka, rates = start_kafka(), list[float]()
    deadline = time.monotonic() + durations.warm_up_s
    while time.monotonic() < deadline and (len(rates) < 4 or max(rates[-2:]) > LEVEL * max(rates[:-2])):
        rates.append(workload(kafka, durations.run_s))
    print(f"Kafka's warm-up: {', '.join(f'{rate:,.0f}' for rate in rates)} records/s", file=sys.stderr)
    with kind.start() as ours:
        workload(ours, durations.run_s)
        yield Sides(partial(workload, ours, durations.run_s), partial(workload, kafka, durations.run_s))


def rows_for(baseline: Path, start_kafka: Callable[[], System], *, counted: int) -> list[Row]:
    """Return the rows. Those with Kafka share one server, so that its warm-up adds up."""
    txn, kafka = partial(_against_baseline, baseline), partial(_against_kafka, start_kafka)
    counts = Sides(partial(_bytecodes, PROJECT, counted), partial(_bytecodes, baseline, counted))
    unsynced = partial(kafka, EXACTLOG_NONE, partial(_produce, is_synced=False))
    synced = partial(kafka, EXACTLOG_COMMIT, partial(_produce, is_synced=True))
    consume = partial(kafka, EXACTLOG_COMMIT, _consume)
    return [
        Row("txn-2", "Durable transactions, protocol 2", "the baseline", "txn/s", 2, partial(txn, "TV2")),
        Row("txn-1", "Durable transactions, protocol 1", "the baseline", "txn/s", 1.7, partial(txn, "TV1")),
        Row(
            "bytecodes",
            "One protocol 2 transaction",
            "the baseline",
            "bytecodes",
            3_500,
            lambda _: nullcontext(counts),
            Goal.OURS_AT_MOST,
        ),
        Row("produce-none", "Produce 1 KiB, `flush.mode=none`", "Kafka's default", "records/s", 1.2, unsynced),
        Row("produce-durable", "Durable produce, 1 KiB", "Kafka, `flush.messages=1`", "records/s", 2.3, synced),
        Row("consume", "Consume 1 KiB", "Kafka", "records/s", 1, consume),
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("baseline", type=Path, help="a checkout of the earlier revision")
    parser.add_argument("--only", nargs="+", default=[""], metavar="TEXT", help="run only rows whose name has a TEXT")
    parser.add_argument("--repeat", type=int, default=3, metavar="N", help="runs of each side (default 3)")
    parser.add_argument("--seconds", type=float, default=2, help="length of a run (default 2)")
    parser.add_argument("--warm-up", type=float, default=20, metavar="SECONDS", help="Kafka's longest, for each row")
    parser.add_argument("--counted", type=int, default=COUNTED_TRANSACTIONS, metavar="N", help="traced transactions")
    parser.add_argument("--markdown", action="store_true", help="write the table into docs/performance.md")
    arguments = parser.parse_args()
    baseline = arguments.baseline.resolve()
    if not (baseline / "src" / "exactlog").is_dir():
        parser.error(f"{baseline} is not a checkout of exactlog. Create one with `git worktree add`.")

    with ExitStack() as stack:
        start_kafka = cache(lambda: stack.enter_context(KafkaServer({"log.segment.delete.delay.ms": "0"})))
        rows = rows_for(baseline, start_kafka, counted=arguments.counted)
        rows = [row for row in rows if any(text in row.name for text in arguments.only)]
        results = measure_all(rows, Durations(arguments.seconds, arguments.warm_up), runs=arguments.repeat)
    cells = [result.cells() for result in results]
    print(aligned([HEADING, *cells]))
    if arguments.markdown and results:
        machine = describe_machine()
        put_table(PAGE, markdown_table(cells), table=Table.SPEEDUP, machine=machine, repetitions=arguments.repeat)
    return 0 if len(results) == len(rows) else 1


if __name__ == "__main__":
    sys.exit(main())
