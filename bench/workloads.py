"""The produce and consume cases. Each case runs one client and one operation against every system."""

import itertools
import json
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal
from uuid import uuid4

from bench.systems import EXACTLOG_COMMIT, KAFKA, System, SystemKind

Client = Literal["franz-go", "librdkafka"]
Verb = Literal["produce", "consume"]

CLIENTS: tuple[Client, ...] = ("franz-go", "librdkafka")
VALUE_BYTES = (1024, 100)
BATCH_BYTES = (16 * 1024, 64 * 1024)
FILL_BATCH_BYTES = 64 * 1024

RECORDS = {
    ("produce", 1024): 400_000,
    ("produce", 100): 1_500_000,
    ("consume", 1024): 400_000,
    ("consume", 100): 2_000_000,
}
WARM_UP_RECORDS = 100_000
QUICK_SHARE = 10  # --quick divides the record counts by this

REQUESTS = ("metadata", "produce", "fetch", "offset-commit", "heartbeat")
"""The request types of `bench.request_load`, in table order."""

REQUEST_CONNECTIONS = 32
REQUEST_SECONDS = 5
REBALANCE_MEMBERS = 10

LIBRDKAFKA_LOAD = (sys.executable, str(Path(__file__).with_name("librdkafka_load.py")))


class MeasurementError(Exception):
    """A load generator reported errors, so its result is invalid."""


@dataclass(frozen=True)
class Case:
    """One row of the table."""

    verb: Verb
    value_bytes: int
    batch_bytes: int
    client: Client
    records: int

    @property
    def name(self) -> str:
        """The name that `--only` matches."""
        batch = f"/{self.batch_bytes // 1024}K" if self.verb == "produce" else ""
        return f"{self.verb}/{self.value_bytes}B{batch}/{self.client}"

    def concerns(self, kind: SystemKind) -> bool:
        """Return whether the case applies to a system. Reads are measured once, as flush mode does not affect them."""
        return self.verb == "produce" or kind in {KAFKA, EXACTLOG_COMMIT}


def all_cases(*, quick: bool) -> Iterator[Case]:
    """Yield the cases in table order."""
    share = QUICK_SHARE if quick else 1
    for value_bytes, batch_bytes, client in itertools.product(VALUE_BYTES, BATCH_BYTES, CLIENTS):
        yield Case("produce", value_bytes, batch_bytes, client, RECORDS["produce", value_bytes] // share)
    for value_bytes, client in itertools.product(VALUE_BYTES, CLIENTS):
        yield Case("consume", value_bytes, FILL_BATCH_BYTES, client, RECORDS["consume", value_bytes] // share)


@dataclass(frozen=True)
class Load:
    """Runs the load generators, and remembers the topics that were filled for the consume cases."""

    loadgen: Path
    filled: dict[tuple[int, int], str]
    """The filled topics, by server pid and value size."""

    def run(self, case: Case, system: System) -> dict[str, Any]:
        """Run one case on one system, and return the load generator's report.

        Raises:
            MeasurementError: some records were not written or read.
        """
        if case.verb == "produce":
            return self.produce(case, system, topic=f"bench-{uuid4().hex}")
        return self._consume(case, system, topic=self._filled_topic(case, system))

    def warm_up(self, system: System) -> None:
        """Run an unmeasured load to warm up a server's JIT compiler and caches."""
        case = Case("produce", 1024, FILL_BATCH_BYTES, "franz-go", WARM_UP_RECORDS)
        self.produce(case, system, topic="warm-up")
        self._consume(case, system, topic="warm-up")

    def _filled_topic(self, case: Case, system: System) -> str:
        key = (system.pid, case.value_bytes)
        if key not in self.filled:
            fill = Case("produce", case.value_bytes, FILL_BATCH_BYTES, "franz-go", case.records)
            topic = f"filled-{case.value_bytes}"
            self.produce(fill, system, topic=topic)
            self.filled[key] = topic
        return self.filled[key]

    def produce(self, case: Case, system: System, *, topic: str, schema_id: int = 0) -> dict[str, Any]:
        """Run a produce case on the given topic, like `run`. With franz-go, values can start with a schema id."""
        records, value_bytes, batch_bytes = map(str, (case.records, case.value_bytes, case.batch_bytes))
        if case.client == "librdkafka":
            command = [*LIBRDKAFKA_LOAD, "produce", system.address, topic, records, value_bytes, batch_bytes]
        else:
            sizes = ["-n", records, "-size", value_bytes, "-batch", batch_bytes, "-schema-id", str(schema_id)]
            command = [*self._loadgen("produce", system, topic), *sizes]
        return _run(command, case)

    def _consume(self, case: Case, system: System, *, topic: str) -> dict[str, Any]:
        records, value_bytes = map(str, (case.records, case.value_bytes))
        if case.client == "librdkafka":
            command = [*LIBRDKAFKA_LOAD, "consume", system.address, topic, records, value_bytes, "read_uncommitted"]
        else:
            command = [*self._loadgen("consume", system, topic), "-n", records]
        return _run(command, case)

    def _loadgen(self, verb: Verb, system: System, topic: str) -> list[str]:
        return [str(self.loadgen), verb, "-broker", system.address, "-topic", topic, "-pid", str(system.pid)]


def run_requests(what: str, system: System, *, quick: bool) -> float:
    """Return the requests per second of one type, with one request in flight on each connection.

    Raises:
        MeasurementError: the load generator failed.
    """
    seconds = REQUEST_SECONDS / QUICK_SHARE if quick else REQUEST_SECONDS
    options = ("--connections", str(REQUEST_CONNECTIONS), "--seconds", str(seconds))
    return _run_request_load(system, what, *options)["requests_per_s"]


def run_rebalance(system: System) -> float:
    """Return the time in ms for a group of `REBALANCE_MEMBERS` to become stable after one more joins.

    Raises:
        MeasurementError: the group did not become stable.
    """
    return _run_request_load(system, "rebalance", "--members", str(REBALANCE_MEMBERS))["rebalance_ms"]


def _run_request_load(system: System, what: str, *options: str) -> dict[str, float]:
    command = [sys.executable, "-m", "bench.request_load", system.address, what, *options]
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, text=True)
    if result.returncode != 0:
        raise MeasurementError(f"{what}: {result.stderr.strip()}")
    outcome: dict[str, float] = json.loads(result.stdout)
    return outcome


def _run(command: list[str], case: Case) -> dict[str, Any]:
    result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False, text=True)
    if result.returncode != 0:
        raise MeasurementError(f"{case.name}: {result.stderr.strip()}")
    outcome: dict[str, Any] = json.loads(result.stdout)
    if outcome["errors"] or outcome["records"] < case.records:
        raise MeasurementError(f"{case.name}: {outcome}")
    return outcome
