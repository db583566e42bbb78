"""The loads that rows put on a Kafka-compatible server. Most of them run the Go program in bench/programs/loadgen."""

import json
import os
import subprocess
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path
from typing import Any, Final
from uuid import uuid4

from confluent_kafka import TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # the package has no __all__
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    OffsetSpec,
)

from bench.harness.rows import LAG, LONGEST_WAIT, P99, VALUE, Figures, MeasurementError, Run, Session, Side
from bench.harness.systems import Server, touch_memory
from tests.peers import PROJECT
from tests.peers.go_programs import build_go_program
from tests.support.waiting import wait_until

TIMEOUT_S: Final = 120
KIB: Final = 1024
PACED_RATE: Final = 1_000
COMMIT_P99: Final = "commit_p99_ms"
BROKER_US: Final = "broker_us"

Load = Callable[[str, float], Figures]
"""Loads the server at an address for about this many seconds."""


def on(server: Server, load: Load) -> Side:
    """Return the side that puts a load on a server, after one unmeasured run."""

    def prepare(session: Session) -> Run:
        run = partial(load, server(session))
        run(session.brief_s)
        return run

    return prepare


@cache
def loadgen_program() -> Path:
    return build_go_program(PROJECT / "bench" / "programs" / "loadgen")


def loadgen(verb: str, address: str, **flags: object) -> dict[str, Any]:
    """Run the load generator and return its report.

    Raises:
        MeasurementError: an operation failed, or fewer than `n` records were produced or consumed.
    """
    options = [f"-{name.replace('_', '-')}={value}" for name, value in flags.items()]
    command = [str(loadgen_program()), verb, f"-broker={address}", *options]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, text=True)
    if done.returncode != 0:
        raise MeasurementError(f"{verb}: {done.stderr.strip()}")
    report: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
    if report["errors"] or (verb in {"produce", "consume"} and report["records"] < flags["n"]):
        raise MeasurementError(f"{verb}: {report}")
    return report


@dataclass(frozen=True)
class Transactions:
    """Producers that each commit transactions of one 100-byte record in a loop.

    Attributes:
        protocol: 1 for KIP-98, or 2 for KIP-890.
        is_raw: send bare requests over four shared clients, instead of giving each producer a franz-go client. Never
            compare that with Kafka, which serves one request of a connection at a time.
        has_quick_retries: retry after 1 ms, and refresh metadata that is 50 ms old. By default, a franz-go client that
            gets a retriable error waits until its metadata is 5 s old, and a busy Kafka returns such errors.
    """

    producers: int
    partitions: int
    protocol: int = 2
    is_raw: bool = False
    has_quick_retries: bool = False

    @property
    def flags(self) -> dict[str, object]:
        """The flags of `loadgen txn`, except for its limits."""
        shape = {"topic": f"txn-{self.partitions}", "partitions": self.partitions, "size": 100}
        if self.is_raw:
            return {**shape, "conc": self.producers, "raw": True, "tv2": self.protocol == 2, "conns": 4}
        version = "v3.9" if self.protocol == 1 else ""
        return {**shape, "conc": self.producers, "maxver": version, "quick_retries": self.has_quick_retries}

    def __call__(self, address: str, seconds: float, **flags: object) -> Figures:
        """Return the rate and the latencies. The flag `pid` adds that process's processor time."""
        unreachable = round(100_000 * (1 + seconds))
        report = loadgen("txn", address, **self.flags, **flags, n=unreachable, max=f"{seconds}s")
        return {
            VALUE: report["ops_per_s"],
            P99: report["p99_ms"],
            COMMIT_P99: report["commit_p99_ms"],
            LONGEST_WAIT: report["max_ms"],
            BROKER_US: report["broker_cpu_s"] * 1e6 / report["ops"],
        }


FIFTY_PRODUCERS: Final = Transactions(50, 4)
ONE_CLIENT: Final = Transactions(1, 1)


def open_transactions(address: str, count: int, **flags: object) -> None:
    """Open transactions with one record each, and leave them open."""
    shape = {"topic": "open", "partitions": 10, "size": 100, "raw": True, "tv2": True, "conc": 32}
    opened = loadgen("opentxns", address, **shape, **flags, n=count, hold="0s", end="none", max="300s")["ops"]
    if opened != count:
        raise MeasurementError(f"{opened} of {count} transactions could be opened")


def produce(address: str, seconds: float) -> Figures:
    """Produce at full speed. The latency would only measure the client's queue, so it is left out."""
    topic, count = create_topic(address), round(150_000 * seconds)
    touch_memory(2 * count * KIB)  # for the page cache, the client and the server
    report = loadgen("produce", address, topic=topic, size=KIB, n=count)
    delete_topic(address, topic)  # a warm-up alone would leave gigabytes
    return {VALUE: report["records_per_s"], LONGEST_WAIT: report["max_ms"]}


def produce_paced(address: str, seconds: float) -> Figures:
    """Return the P99 from sending a record to its acknowledgement, at a rate that leaves the server mostly idle."""
    count = round(PACED_RATE * seconds)
    report = loadgen("produce", address, topic="paced", size=KIB, n=count, rate=PACED_RATE, linger="0s")
    return {VALUE: report["p99_ms"], LAG: report["p50_ms"], LONGEST_WAIT: report["max_ms"]}


def consume(address: str, seconds: float, *, min_bytes: int = 1) -> Figures:
    """Read the same records from the page cache in each run. The first runs write them."""
    topic, count = "consumed", round(250_000 * seconds)
    spare = 2 * min_bytes // KIB  # otherwise the last fetch would wait for more records
    if (missing := count + spare - end_offset(address, topic)) > 0:
        loadgen("produce", address, topic=topic, size=KIB, n=missing)
        os.sync()
    return {VALUE: loadgen("consume", address, topic=topic, n=count, min_bytes=min_bytes)["records_per_s"]}


def consume_large_minimum(address: str, seconds: float) -> Figures:
    """Consume with a `fetch.min.bytes` of 1 MiB, which is also most clients' limit for one partition."""
    return consume(address, seconds, min_bytes=KIB * KIB)


def client_settings(address: str) -> dict[str, str | int | float | bool]:
    return {"bootstrap.servers": address, "log_level": 0}  # a client can outlive its server, and would log that


def create_topic(address: str, name: str = "", *, partitions: int = 1, config: Mapping[str, str] | None = None) -> str:
    """Create a topic with the server's default replication factor, and return its name, which is new by default."""
    admin, name = AdminClient(client_settings(address)), name or f"bench-{uuid4().hex}"
    topic = NewTopic(name, partitions, config=dict(config or {}))
    admin.create_topics([topic], operation_timeout=TIMEOUT_S, request_timeout=TIMEOUT_S)[name].result()
    return name


def delete_topic(address: str, name: str) -> None:
    admin = AdminClient(client_settings(address))
    admin.delete_topics([name])[name].result(TIMEOUT_S)


def end_offset(address: str, topic: str) -> int:
    """Return the end offset of a topic's first partition, or 0 if the topic does not exist."""
    admin = AdminClient(client_settings(address))
    if topic not in admin.list_topics(timeout=TIMEOUT_S).topics:
        return 0
    latest = OffsetSpec.latest()  # type: ignore[no-untyped-call]
    (listed,) = admin.list_offsets({TopicPartition(topic, 0): latest}).values()
    return int(listed.result(TIMEOUT_S).offset)


def alter_config(address: str, kind: str, name: str, changes: Mapping[str, str]) -> None:
    """Change the settings of a topic or broker, and wait until the server reports them."""
    admin = AdminClient(client_settings(address))
    entries = [ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET) for key, value in changes.items()]
    (altered,) = admin.incremental_alter_configs([ConfigResource(kind, name, incremental_configs=entries)]).values()
    altered.result(TIMEOUT_S)

    def is_applied() -> bool:
        (described,) = admin.describe_configs([ConfigResource(kind, name)]).values()
        return all(described.result(TIMEOUT_S)[key].value == value for key, value in changes.items())

    wait_until(is_applied, timeout_s=TIMEOUT_S)
