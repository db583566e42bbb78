"""Transactions, produce and consume, compared with Apache Kafka at its defaults and at equal durability.

All rows share one Kafka, so that its warm-up adds up. A dynamic setting switches its syncs on and off, which also
applies to its transaction log.
"""

import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from statistics import median
from typing import Final

from bench.harness.jit import MORE_COMPILERS, compiler_seconds
from bench.harness.latency import EndToEnd
from bench.harness.librdkafka import WORKERS, produce_orders, transform_exactly_once
from bench.harness.loads import (
    BROKER_US,
    COMMIT_P99,
    ONE_CLIENT,
    PACED_RATE,
    Load,
    Transactions,
    alter_config,
    consume,
    consume_large_minimum,
    on,
    produce,
    produce_paced,
)
from bench.harness.rows import BEST, VALUE, Figures, Row, Run, Session, Side
from bench.harness.share_consumers import consume_shared
from bench.harness.systems import (
    KAFKA,
    UNSYNCED,
    exactlog,
    in_memory_fake,
    new_kafka,
    plain_installation,
    shared_broker,
)
from bench.rows.http import single_produce
from tests.peers.apache_kafka import ApacheKafka

MANY_PRODUCERS: Final = {protocol: Transactions(200, 50, protocol, has_quick_retries=True) for protocol in (2, 1)}
LEVEL_RUNS: Final = 3
LEVEL_GAIN: Final = 1.05
COMPILER_LOAD_MAX: Final = 0.15
"""The part of a core that the compiler of a warm JVM may use."""
NEVER: Final = 2**63 - 1
"""Kafka's default for the number of records between syncs."""
_PEER_NAMES: Final = {"default": f"{KAFKA}, no sync", "synced": f"{KAFKA} with syncs"}


def is_level(rates: Sequence[float]) -> bool:
    """Return whether the median of the latest runs has stopped rising above that of the runs before them."""
    earlier, latest = rates[-2 * LEVEL_RUNS : -LEVEL_RUNS], rates[-LEVEL_RUNS:]
    return len(earlier) == LEVEL_RUNS and median(latest) <= LEVEL_GAIN * median(earlier)


@cache
def _kafka_rates(_session: Session, _protocol: int) -> list[float]:
    """Return the list that collects the rates of a session's Kafka with many producers."""
    return []


def _load_with_many(session: Session, protocol: int, address: str, seconds: float, *, pid: int) -> Figures:
    """Run many producers on Kafka, and also report its best rate so far.

    On shared cores, that rate varies widely, and a warm-up run can be the fastest. A median would favor exactlog.
    """
    figures = MANY_PRODUCERS[protocol](address, seconds, pid=pid)
    rates = _kafka_rates(session, protocol)
    rates.append(figures[VALUE])
    return {**figures, BEST: max(rates)}


@cache
def _kafka(session: Session) -> ApacheKafka:
    """Start Kafka and load it for a fixed time, because a cold JVM speeds up too unevenly for `is_level`."""
    # A share consumer gets its partitions only in a later heartbeat, which would add 5 s to every round.
    quick_joins = dict.fromkeys(("group.share.heartbeat.interval.ms", "group.share.min.heartbeat.interval.ms"), "500")
    kafka = session.enter_context(new_kafka({"log.segment.delete.delay.ms": "0", **quick_joins}, MORE_COMPILERS))
    session.callback(kafka.kill)  # a clean shutdown would only take time
    _load_with_many(session, 2, kafka.bootstrap_servers, session.options.warm_up_s, pid=kafka.pid)
    return kafka


def _set_syncs(address: str, *, is_synced: bool) -> None:
    alter_config(address, "broker", "1", {"log.flush.interval.messages": str(1 if is_synced else NEVER)})


@cache
def _warm_kafka(session: Session, load: Load, name: str) -> str:
    """Run a load on Kafka until its rate is level and its compiler is nearly idle, and return Kafka's address."""
    kafka = _kafka(session)
    address = kafka.bootstrap_servers
    _set_syncs(address, is_synced=False)
    deadline = time.monotonic() + session.options.warm_up_s
    rates: list[float] = []
    compiler_loads: list[float] = []
    is_warm = False
    while not is_warm and time.monotonic() < deadline:
        began = time.monotonic()
        compiled_s = compiler_seconds(kafka.pid)
        figure = load(address, session.options.seconds)[VALUE]
        compiler_loads.append((compiler_seconds(kafka.pid) - compiled_s) / (time.monotonic() - began))
        rates.append(1000 / figure if isinstance(load, EndToEnd) else figure)  # a latency falls instead
        is_warm = is_level(rates) and median(compiler_loads[-LEVEL_RUNS:]) <= COMPILER_LOAD_MAX
    runs = (f"{rate:,.0f} ({busy:.0%})" for rate, busy in zip(rates, compiler_loads, strict=True))
    print(f"Kafka's warm-up for {name}, with its compiler's load: {', '.join(runs)}", file=sys.stderr)
    if not is_warm:
        session.remarks.append(f"Kafka was still warming up for `{name}`, so it may do better.")
    return address


def _on_kafka(name: str, load: Load, *, is_synced: bool, warm_up: Load | None = None) -> Side:
    def prepare(session: Session) -> Run:
        address = _warm_kafka(session, warm_up or load, name)

        def run(seconds: float) -> Figures:
            _set_syncs(address, is_synced=is_synced)
            return load(address, seconds)

        if is_synced or warm_up:
            run(session.brief_s)
        return run

    return prepare


def _rows(name: str, work: str, unit: str, load: Load, *, warmed_by: tuple[str, Load] | None = None) -> Iterator[Row]:
    """Compare exactlog's default, which syncs, with Kafka's default and with a Kafka that syncs."""
    ours, (warm_up_name, warm_up) = on(exactlog(), load), warmed_by or (name, None)
    for suffix, peer_name in _PEER_NAMES.items():
        peer = _on_kafka(warm_up_name, load, is_synced=suffix == "synced", warm_up=warm_up)
        yield Row(f"{name}-{suffix}", work, unit, ours, peer, peer_name)


def _many_producers(protocol: int, work: str) -> Row:
    """Compare only with Kafka's default, because 200 producers overload a Kafka that syncs."""
    name = f"txn-many-{protocol}"
    load = MANY_PRODUCERS[protocol]

    def ours(session: Session) -> Run:
        return on(exactlog(), partial(load, pid=shared_broker(session).ready["pid"]))(session)

    def peer(session: Session) -> Run:
        recorded = partial(_load_with_many, session, protocol, pid=_kafka(session).pid)
        return _on_kafka(name, recorded, is_synced=False)(session)

    return Row(f"{name}-default", work, "txn/s", ours, peer, f"{KAFKA}, no sync, best round")


def _many_on_plain(session: Session) -> Run:
    broker = plain_installation(session)
    return on(lambda _: broker.address, partial(MANY_PRODUCERS[2], pid=broker.ready["pid"]))(session)


_CLIENTS: Final = "200 franz-go clients with quick retries"
_MANY: Final = _many_producers(2, f"Transactions, {_CLIENTS}")
_MEDIANS: Final = replace(_MANY, peer_name=f"{KAFKA}, no sync")
_BROKER_TIME: Final = replace(
    _MEDIANS,
    name="txn-broker-time",
    work=f"The broker's processor time for a transaction, {_CLIENTS}",
    unit="µs",
    figures=(BROKER_US, BROKER_US),
)
_PRODUCE: Final = tuple(_rows("produce", "Produce uncompressed 1 KiB records, franz-go", "records/s", produce))

ROWS: Final = (
    _MANY,
    replace(
        _MEDIANS, name="txn-commit-p99", work=f"Commit P99, {_CLIENTS}", unit="ms", figures=(COMMIT_P99, COMMIT_P99)
    ),
    _BROKER_TIME,
    replace(_MANY, name="txn-fake", peer=on(in_memory_fake, MANY_PRODUCERS[2]), peer_name="franz-go's in-memory fake"),
    replace(_MANY, name="txn-interpreted", work=f"{_MANY.work}, plain `pip install`", ours=_many_on_plain),
    replace(
        _BROKER_TIME, name="txn-interpreted-time", work=f"{_BROKER_TIME.work}, plain `pip install`", ours=_many_on_plain
    ),
    _many_producers(1, f"{_MANY.work}, protocol 1"),
    *_rows("txn-one", "Transactions, one franz-go client", "txn/s", ONE_CLIENT),
    *_rows(
        "txn-workers",
        f"Consume, transform and produce, {WORKERS} confluent-kafka workers",
        "txn/s",
        transform_exactly_once,
    ),
    *_rows(
        "produce-latency",
        f"Produce P99 at {PACED_RATE:,} records/s, franz-go without lingering",
        "ms",
        produce_paced,
        warmed_by=("produce", produce),
    ),
    *_rows(
        "end-to-end-groups",
        "Median latency to 4 confluent-kafka groups, 100 partitions, 200 records/s",
        "ms",
        EndToEnd(partitions=100, rate=200, groups=4),
    ),
    *_rows(
        "end-to-end-idempotent",
        "Median latency, idempotent confluent-kafka, 100 partitions, 5,000 records/s",
        "ms",
        EndToEnd(partitions=100, rate=5_000, groups=1, is_idempotent=True),
    ),
    Row(
        "consume",
        "Consume 1 KiB records, franz-go",
        "records/s",
        on(exactlog(), consume),
        _on_kafka("consume", consume, is_synced=False),
        KAFKA,
    ),
    Row(
        "consume-min-bytes",
        "Consume with a large `fetch.min.bytes`",
        "records/s",
        on(exactlog(), consume_large_minimum),
        _on_kafka("consume-min-bytes", consume_large_minimum, is_synced=False),
        KAFKA,
    ),
    Row(
        "requests",
        "Bare one-record Produce requests, 50 connections",
        "requests/s",
        on(exactlog(), single_produce),
        _on_kafka("requests", single_produce, is_synced=False),
        f"{KAFKA}, no sync",
        is_default=False,
    ),
    # These rows delete large topics. exactlog removes the files a minute later, which would disturb the other rows.
    *_rows(
        "share-workers", f"Consume and accept, {WORKERS} share consumers, batches of 100", "records/s", consume_shared
    ),
    *_rows(
        "produce-python",
        "Produce 1 KiB of JSON, confluent-kafka",
        "records/s",
        partial(produce_orders, compression="none"),
    ),
    *_rows(
        "produce-zstd",
        "Produce 1 KiB of JSON, confluent-kafka with zstd",
        "records/s",
        partial(produce_orders, compression="zstd"),
    ),
    *_PRODUCE,
    Row(
        "produce-unsynced",
        "Produce uncompressed 1 KiB records, franz-go, `flush.mode=none`",
        "records/s",
        on(exactlog(*UNSYNCED), produce),
        _PRODUCE[0].peer,
        _PRODUCE[0].peer_name,
    ),
)
