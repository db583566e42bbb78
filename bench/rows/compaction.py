"""A long check that disk use, files and memory stay flat under compaction and retention."""

import os
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

from confluent_kafka import KafkaError, Producer

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Session
from bench.harness.systems import new_broker, new_folder
from demo.served_broker import ServedBroker
from tests.peers.probe import resident_mb

PAYLOAD = b"v" * 100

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


class Usage(NamedTuple):
    """The broker's use of resources at one time."""

    disk_mb: float
    delta_log_mb: float
    files: float
    resident_mb: float


class Writer:
    """An idempotent producer that fails the run if a record is rejected."""

    def __init__(self, address: str, *, linger_ms: int) -> None:
        errors = self._errors = list[KafkaError]()
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
        settings = {**client_settings(address), "enable.idempotence": True, "linger.ms": linger_ms}
        self._producer = Producer({**settings, **reports})

    def write(self, topic: str, key: int) -> None:
        self._producer.produce(topic, PAYLOAD, b"key-%d" % key)

    def flush(self) -> None:
        if self._producer.flush(TIMEOUT_S) or self._errors:
            raise MeasurementError(f"records were not acknowledged: {self._errors[:1]}")


def _start(session: Session, settings: Mapping[str, int]) -> tuple[ServedBroker, Path]:
    data, options = new_folder(), [f"--set={name}={value}" for name, value in settings.items()]
    return session.enter_context(new_broker(session, *options, data=data)), data


def ticks(per_second: float) -> Iterator[int]:
    """Count upwards at a fixed rate."""
    began, number = time.monotonic(), 0
    while True:
        time.sleep(max(0, began + number / per_second - time.monotonic()))
        yield number
        number += 1


def _flat(session: Session, _seconds: float) -> Figures:
    """Write to a compacted topic and to one with `retention.bytes`, and return the peaks of disk use.

    The first third of the run is warm-up, because the history of versions takes 3.5 minutes to fill.

    Raises:
        MeasurementError: a peak of the last third exceeds that of the middle third.
    """
    (broker, data), samples, chance = _start(session, FLAT_SETTINGS), list[Usage](), Random(0)
    writer = Writer(broker.address, linger_ms=100)
    create_topic(broker.address, "compacted", config={"cleanup.policy": "compact"})
    create_topic(broker.address, "retained", config={"retention.bytes": str(4 * FLAT_SETTINGS["segment.bytes"])})
    for tick in ticks(WRITES_PER_SECOND):
        for _ in range(session.options.rate // WRITES_PER_SECOND):
            writer.write("compacted", chance.randrange(KEYS))
            writer.write("retained", 0)
        writer.flush()
        if tick % (SAMPLE_SECONDS * WRITES_PER_SECOND) == 0:
            samples.append(_usage(data, broker.ready["pid"]))
        if tick % (30 * WRITES_PER_SECOND) == 0:
            print(f"{tick // WRITES_PER_SECOND:>5} s: {samples[-1]}", file=sys.stderr)
        if tick >= (session.options.minutes or 10) * 60 * WRITES_PER_SECOND and len(samples) >= 3:
            break
    third = len(samples) // 3
    middle, last = (Usage(*map(max, zip(*part, strict=True))) for part in (samples[third:-third], samples[-third:]))
    peaks = zip(Usage._fields, middle, last, strict=True)
    if grown := [f"{name} grew from {old} to {new}" for name, old, new in peaks if new > old * GROWTH_MAX]:
        raise MeasurementError("; ".join(grown))
    return {VALUE: last.disk_mb}


def _usage(data: Path, pid: int) -> Usage:
    sizes, history = [], 0
    for folder, _, names in os.walk(data):
        for name in names:
            with suppress(FileNotFoundError):  # the broker has just deleted it
                sizes.append(Path(folder, name).stat().st_size)
                history += sizes[-1] if folder.endswith("_delta_log") else 0
    return Usage(round(sum(sizes) / 1e6, 2), round(history / 1e6, 2), len(sizes), round(resident_mb(pid), 1))


ROWS: Final = (
    Row(
        "compaction-flat",
        "Disk use after ten minutes of compaction and retention",
        "MB",
        lambda session: partial(_flat, session),
        is_default=False,
        rounds_max=1,
        timeout_s=0,
    ),
)
