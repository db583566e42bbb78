"""The broker's rows of `make bench`. exactlog syncs before it acknowledges, and Apache Kafka does not."""

import itertools
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass
from functools import cache, partial
from operator import attrgetter
from pathlib import Path
from uuid import uuid4

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.rows import Durations, Goal, Row, Sides
from bench.run import SETTLE_SECONDS
from bench.systems import EXACTLOG_COMMIT, KAFKA, ExactlogServer, KafkaServer, System, SystemKind, resident
from bench.transactions import OPEN_TRANSACTIONS, TransactionCase, open_transactions, run_transactions
from bench.workloads import RECORDS, Case, Load
from exactlog.client.registry import RegistryClient
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program

PEER = "Kafka, no fsync"
RECORDS_PER_RUN_SECOND = 200_000
SMALL_RECORDS_PER_RUN_SECOND = 750_000

Workload = Callable[[System, float], float]
"""Runs a load on a server for about this many seconds, and returns the rate."""


@cache
def _loadgen() -> Path:
    return build_go_program(PROJECT / "bench" / "loadgen")


def _transact(case: TransactionCase, system: System, seconds: float) -> float:
    return float(run_transactions(_loadgen(), case, system, seconds=seconds)["ops_per_s"])


def _produce(system: System, seconds: float) -> float:
    case = Case("produce", 1024, 64 * 1024, "franz-go", int(RECORDS_PER_RUN_SECOND * seconds))
    topic = f"bench-{uuid4().hex}"
    rate = float(Load(_loadgen(), filled={}).produce(case, system, topic=topic)["records_per_s"])
    admin = AdminClient({"bootstrap.servers": system.address, "log_level": 0})
    admin.delete_topics([topic])[topic].result()  # the warm-up alone would leave more than 10 GB
    return rate


@cache
def _consume_load() -> Load:
    return Load(_loadgen(), filled={})


def _consume(system: System, _seconds: float) -> float:
    """Read the same 400 MB from the page cache in each run."""
    case = Case("consume", 1024, 64 * 1024, "franz-go", RECORDS["consume", 1024])
    return float(_consume_load().run(case, system)["records_per_s"])


@contextmanager
def _warmed_up(workload: Workload, durations: Durations) -> Iterator[Sides]:
    with KafkaServer({"log.segment.delete.delay.ms": "0"}) as kafka, EXACTLOG_COMMIT.start() as exactlog:
        deadline = time.monotonic() + durations.warm_up_s
        while (left_s := deadline - time.monotonic()) > 0:
            workload(kafka, max(1, min(left_s, 2 * durations.run_s)))
        workload(exactlog, 1)
        yield Sides(partial(workload, exactlog, durations.run_s), partial(workload, kafka, durations.run_s))


def _produce_with_ids(server: ExactlogServer, seconds: float, *, is_validated: bool) -> float:
    """Produce small records, because validation costs the same for each record, whatever its size."""
    topic = f"bench-{uuid4().hex}"
    admin = AdminClient({"bootstrap.servers": server.address, "log_level": 0})
    config = {"confluent.value.schema.validation": str(is_validated).lower()}
    admin.create_topics([NewTopic(topic, 1, 1, config=config)])[topic].result()
    found = RegistryClient(str(server.http_url)).request(
        "POST", f"/subjects/{topic}-value/versions", {"schema": '"bytes"'}
    )
    case = Case("produce", 100, 64 * 1024, "franz-go", int(SMALL_RECORDS_PER_RUN_SECOND * seconds))
    report = Load(_loadgen(), filled={}).produce(case, server, topic=topic, schema_id=found["id"])
    admin.delete_topics([topic])[topic].result()
    return float(report["records_per_s"])


@contextmanager
def _with_and_without_validation(durations: Durations) -> Iterator[Sides]:
    with ExactlogServer(("--http-port", "0", "--set", "schema.registry.enable=true")) as server:
        _produce_with_ids(server, min(1, durations.run_s), is_validated=True)
        run = partial(_produce_with_ids, server, durations.run_s)
        yield Sides(partial(run, is_validated=True), partial(run, is_validated=False))


def _transaction_row(name: str, work: str, case: TransactionCase, *, aim: float) -> Row:
    return Row(name, work, PEER, "txn/s", aim, partial(_warmed_up, partial(_transact, case)))


RATE_ROWS = (
    _transaction_row(
        "txn-many-2", "Transactions, 200 producers, protocol 2", TransactionCase("raw", "TV2", 200, 50), aim=5
    ),
    _transaction_row(
        "txn-many-1", "Transactions, 200 producers, protocol 1", TransactionCase("raw", "TV1", 200, 50), aim=5
    ),
    _transaction_row("txn-one", "Transactions, one producer, protocol 1", TransactionCase("raw", "TV1", 1, 1), aim=1.3),
    Row("produce", "Produce 1 KiB records in 64 KiB batches", PEER, "records/s", 1, partial(_warmed_up, _produce)),
    Row(
        "schema-ids",
        "Produce 100-byte records with schema validation",
        "Without validation",
        "records/s",
        0.9,
        _with_and_without_validation,
    ),
    Row("consume", "Consume 1 KiB records", "Kafka", "records/s", 1, partial(_warmed_up, _consume)),
)


@dataclass(frozen=True)
class _Footprint:
    start_ms: float
    idle_mb: float
    open_mb: float


@cache
def _footprint(kind: SystemKind, _run: int) -> _Footprint:
    """Start a server and measure it. The result is cached by run, so that the footprint rows share their servers."""
    with kind.start() as system:
        time.sleep(SETTLE_SECONDS)
        idle_mb = resident(system)
        open_transactions(_loadgen(), system, count=OPEN_TRANSACTIONS)
        return _Footprint(system.start_ms, idle_mb, resident(system))


def _footprint_row(name: str, work: str, figure: str, *, unit: str, aim: float, goal: Goal) -> Row:
    def side(kind: SystemKind) -> Callable[[], float]:
        runs = itertools.count()
        return lambda: float(attrgetter(figure)(_footprint(kind, next(runs))))

    return Row(name, work, "Kafka", unit, aim, lambda _: nullcontext(Sides(side(EXACTLOG_COMMIT), side(KAFKA))), goal)


FOOTPRINT_ROWS = (
    _footprint_row("memory-idle", "Idle memory", "idle_mb", unit="MB", aim=60, goal=Goal.OURS_AT_MOST),
    _footprint_row(
        "memory-open", "Memory with 10,000 open transactions", "open_mb", unit="MB", aim=100, goal=Goal.OURS_AT_MOST
    ),
    _footprint_row(
        "startup", "Start to first Metadata response", "start_ms", unit="ms", aim=0.25, goal=Goal.RATIO_AT_MOST
    ),
)
