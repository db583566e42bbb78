"""Check that compaction and retention keep a serving broker flat, and that compaction does not delay commits.

`flat` writes at a fixed rate to a compacted topic and to one with `retention.bytes`. The first third of the run is
warm-up. The peaks of disk use, file count and memory in the last third are compared with those of the middle third.

`latency` times single-record commits, alternately with an idle log cleaner and with one that works on a large backlog.

`cost` compares the broker's processor time for compacting records with that for accepting them.

A successful run ends with `COMPACTION OK {json}`.
"""

import argparse
import json
import os
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

from confluent_kafka import KafkaError, Message, Producer
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # the package has no __all__
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)

from bench.quantiles import last_quantile
from bench.stalls import processor_ms
from demo.served_broker import ServedBroker
from tests.peers.probe import resident_mb

VALUE = b"v" * 100
TIMEOUT_S = 120

KEYS = 5_000
WRITES_PER_SECOND = 10
SAMPLE_SECONDS = 2
GROWTH_MAX = 1.15
FLAT_SETTINGS = {
    "segment.bytes": 1024 * 1024,
    "file.delete.delay.ms": 5_000,
    "retention.check.interval.ms": 5_000,
    "log.cleaner.backoff.ms": 5_000,
}

BACKLOG_KEYS = 200_000
COMMITS_PER_SECOND = 200
P99_RATIO_MAX = 2.0
COST_RATIO_MAX = 2.0
LATENCY_SETTINGS = {"segment.bytes": 16 * 1024 * 1024, "log.cleaner.backoff.ms": 50}


class Usage(NamedTuple):
    """The broker's use of resources at one time."""

    disk_mb: float
    delta_log_mb: float
    files: float
    resident_mb: float


class Writer:
    """An idempotent producer that fails the run if a record is rejected."""

    def __init__(self, address: str, *, linger_ms: int) -> None:
        self._errors: list[KafkaError] = []
        self._producer = Producer({**client_settings(address), "enable.idempotence": True, "linger.ms": linger_ms})

    def write(self, topic: str, key: int) -> None:
        self._producer.produce(topic, VALUE, b"key-%d" % key, on_delivery=self._on_delivery)

    def flush(self) -> None:
        if self._producer.flush(TIMEOUT_S) or self._errors:
            raise RuntimeError(f"records were not acknowledged: {self._errors[:1]}")

    def _on_delivery(self, error: KafkaError | None, _: Message) -> None:
        if error is not None:
            self._errors.append(error)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("section", choices=["flat", "latency", "cost"])
    parser.add_argument("--minutes", type=float, default=10, help="flat: the duration; the history fills in 3.5")
    parser.add_argument("--rate", type=int, default=1_000, help="flat: records a second for each topic")
    parser.add_argument("--rounds", type=int, default=3, help="latency and cost: pairs of measurements")
    parser.add_argument("--backlog", type=int, default=1_000_000, help="latency and cost: records in each round")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the broker is stopped too
    if options.section == "flat":
        result, problems = run_flat(options.minutes, options.rate)
    elif options.section == "cost":
        result, problems = run_cost(options.rounds, options.backlog)
    else:
        result, problems = run_latency(options.rounds, options.backlog)
    for problem in problems:
        print(f"COMPACTION FAILED: {problem}", file=sys.stderr)
    print(f"COMPACTION {'FAILED' if problems else 'OK'} {json.dumps(result)}")
    return 1 if problems else 0


@contextmanager
def serving(settings: Mapping[str, int]) -> Iterator[tuple[ServedBroker, Path]]:
    """Run a broker on a new data directory."""
    with tempfile.TemporaryDirectory(prefix="exactlog-bench-") as folder:
        data, options = Path(folder, "data"), [f"--set={name}={value}" for name, value in settings.items()]
        with ServedBroker(data, log=Path(folder, "broker.log"), options=options) as broker:
            yield broker, data


def client_settings(address: str) -> dict[str, str | int | float | bool]:
    return {"bootstrap.servers": address, "log_level": 0}  # the clients outlive the broker, and would log that


def create_topic(admin: AdminClient, name: str, config: dict[str, str]) -> None:
    admin.create_topics([NewTopic(name, 1, config=config)])[name].result(TIMEOUT_S)


def ticks(per_second: float) -> Iterator[int]:
    """Count upwards at a fixed rate."""
    began, number = time.monotonic(), 0
    while True:
        time.sleep(max(0, began + number / per_second - time.monotonic()))
        yield number
        number += 1


def run_flat(minutes: float, rate: int) -> tuple[dict[str, object], list[str]]:
    """Write for some minutes. Return the peaks of the middle and last third, and a message for each that grew."""
    samples, chance = list[Usage](), Random(0)
    with serving(FLAT_SETTINGS) as (broker, data):
        admin, writer = AdminClient(client_settings(broker.address)), Writer(broker.address, linger_ms=100)
        create_topic(admin, "compacted", {"cleanup.policy": "compact"})
        create_topic(admin, "retained", {"retention.bytes": str(4 * FLAT_SETTINGS["segment.bytes"])})
        for tick in ticks(WRITES_PER_SECOND):
            for _ in range(rate // WRITES_PER_SECOND):
                writer.write("compacted", chance.randrange(KEYS))
                writer.write("retained", 0)
            writer.flush()
            if tick % (SAMPLE_SECONDS * WRITES_PER_SECOND) == 0:
                samples.append(measure_usage(data, broker.ready["pid"]))
            if tick % (30 * WRITES_PER_SECOND) == 0:
                print(f"{tick // WRITES_PER_SECOND:>5} s: {samples[-1]}", flush=True)
            if tick >= minutes * 60 * WRITES_PER_SECOND:
                break
    third = max(1, len(samples) // 3)
    middle, last = (Usage(*map(max, zip(*part, strict=True))) for part in (samples[third:-third], samples[-third:]))
    problems = [
        f"{name} grew from {before} to {after}"
        for name, before, after in zip(Usage._fields, middle, last, strict=True)
        if after > before * GROWTH_MAX
    ]
    written_mb = round(2 * rate * minutes * 60 * len(VALUE) / 1e6)
    return {"minutes": minutes, "written_mb": written_mb, "middle": middle._asdict(), "last": last._asdict()}, problems


def measure_usage(data: Path, pid: int) -> Usage:
    sizes, history = [], 0
    for folder, _, names in os.walk(data):
        for name in names:
            with suppress(FileNotFoundError):  # the broker has just deleted it
                sizes.append(Path(folder, name).stat().st_size)
                history += sizes[-1] if folder.endswith("_delta_log") else 0
    return Usage(round(sum(sizes) / 1e6, 2), round(history / 1e6, 2), len(sizes), round(resident_mb(pid), 1))


def run_latency(rounds: int, backlog: int) -> tuple[dict[str, object], list[str]]:
    """Time commits while a backlog is compacted, and for equally long afterwards."""
    busy, idle, seconds, chance = list[float](), list[float](), 0.0, Random(0)
    with serving(LATENCY_SETTINGS) as (broker, data):
        admin = AdminClient(client_settings(broker.address))
        loader, writer = Writer(broker.address, linger_ms=5), Writer(broker.address, linger_ms=0)
        create_topic(admin, "timed", {})
        time_commits(writer, until=COMMITS_PER_SECOND)
        for number in range(rounds):
            topic = f"backlog-{number}"
            create_topic(admin, topic, {})
            for count in range(backlog):
                loader.write(topic, chance.randrange(BACKLOG_KEYS))
                if count % 10_000 == 0:
                    loader.flush()
            loader.flush()
            os.sync()  # so that neither measurement includes the write-back of the backlog
            start_compacting(admin, topic)
            # A pass writes the indexes of its new segments last.
            index = data / f"topic={topic}-part=0" / f"{0:020d}.g1.index"
            began = time.monotonic()
            busy += time_commits(writer, until=index)
            seconds += time.monotonic() - began
            idle += time_commits(writer, until=len(busy) - len(idle))
            print(f"round {number + 1}: P99 so far {p99(busy):.2f} ms compacting, {p99(idle):.2f} ms idle", flush=True)
    ratio = p99(busy) / p99(idle)
    result: dict[str, object] = {
        "commits_each": len(busy),
        "p50_ms": {"compacting": round(statistics.median(busy), 2), "idle": round(statistics.median(idle), 2)},
        "p99_ms": {"compacting": round(p99(busy), 2), "idle": round(p99(idle), 2)},
        "p99_ratio": round(ratio, 2),
        "compacted_records_per_second": round(rounds * backlog / seconds),
    }
    return result, [f"compaction raised the commit P99 {ratio:.2f} times"] if ratio > P99_RATIO_MAX else []


def run_cost(rounds: int, backlog: int) -> tuple[dict[str, object], list[str]]:
    """Write a backlog and then compact it, and compare the broker's processor time for the two."""
    ratios, rates, chance = list[float](), list[float](), Random(0)
    with serving(LATENCY_SETTINGS) as (broker, data):
        admin, loader = AdminClient(client_settings(broker.address)), Writer(broker.address, linger_ms=50)
        pid = broker.ready["pid"]
        for number in range(rounds):
            topic = f"backlog-{number}"
            create_topic(admin, topic, {})
            began_ms = processor_ms(pid)
            for count in range(backlog):
                loader.write(topic, chance.randrange(BACKLOG_KEYS))
                if count % 10_000 == 0:
                    loader.flush()
            loader.flush()
            accepted_ms, began = processor_ms(pid), time.monotonic()
            start_compacting(admin, topic)
            while not (data / f"topic={topic}-part=0" / f"{0:020d}.g1.index").exists():
                time.sleep(0.02)
            ratios.append((processor_ms(pid) - accepted_ms) / (accepted_ms - began_ms))
            rates.append(backlog / (time.monotonic() - began))
    ratio = round(statistics.median(ratios), 2)
    result: dict[str, object] = {"ratio": ratio, "compacted_records_per_second": round(statistics.median(rates))}
    return result, [f"compaction took {ratio} times the processor time of ingest"] if ratio > COST_RATIO_MAX else []


def start_compacting(admin: AdminClient, topic: str) -> None:
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        for name, value in (("cleanup.policy", "compact"), ("max.compaction.lag.ms", "1"))
    ]
    resource = ConfigResource("topic", topic, incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(TIMEOUT_S)


def time_commits(writer: Writer, *, until: int | Path) -> list[float]:
    """Commit single records until there are that many or that file exists. Return the latencies in milliseconds."""
    latencies: list[float] = []
    for count in ticks(COMMITS_PER_SECOND):
        if until.exists() if isinstance(until, Path) else count >= until:
            break
        began = time.perf_counter()
        writer.write("timed", count)
        writer.flush()
        latencies.append((time.perf_counter() - began) * 1_000)
    return latencies


def p99(latencies: list[float]) -> float:
    return last_quantile(latencies, n=100)


if __name__ == "__main__":
    sys.exit(main())
