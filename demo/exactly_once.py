"""Sums delays in transactions, and checks the result after killing the worker three times and the broker once."""

import json
import time
from collections import Counter
from collections.abc import Sequence
from types import TracebackType
from typing import Any, Final, NamedTuple, Self

from confluent_kafka import Consumer, KafkaError, TopicPartition

from demo.delay_worker import delays_by_carrier
from demo.exchange import SILENT, TOPIC, create_topic
from demo.flight_table import Flight
from demo.group_reading import Committed
from demo.served_broker import ServedBroker
from demo.story import DemoFailedError, Story
from demo.waiting import SAMPLE_SECONDS, IdleTimer, wait_until
from exactlog.demo.child_program import ChildProgram

GROUP: Final = "delay-statistics"
SUMS_TOPIC: Final = "carrier-delays"
SUMS_PARTITIONS: Final = 3
HOLDS_AT: Final = (5, 3, 7)
"""Each worker is killed in this transaction of its run, just before the commit."""

BROKER_KILLED_AFTER: Final = 0.6
"""The fraction of the flights that is processed before the broker is killed."""

SILENCE_SECONDS_MAX: Final = 5
TRANSACTIONS_MIN: Final = 40
"""A small input is split into at least this many transactions, so that every kill interrupts work."""
FLIGHTS_PER_TRANSACTION_MAX: Final = 4_000
SHOWN_CARRIERS: Final = 3
Sums = dict[str, dict[str, int]]


class ExactlyOnce(NamedTuple):
    """The results of the transaction step."""

    flights: int
    transactions: int
    records_aborted: int
    worker_kills: int
    broker_away_seconds: float


class RunningWorker(ChildProgram):
    """A worker process and the progress that it has reported.

    Attributes:
        committed: the number of flights in each committed transaction.
        held: the number of flights in the transaction that it holds open, or 0.
    """

    def __init__(self, broker: ServedBroker, *, batch: int, hold_at: int | None = None) -> None:
        self.committed: list[int] = []
        self.held = 0
        hold = [] if hold_at is None else ["--hold-at", str(hold_at)]
        arguments = [broker.address, TOPIC, SUMS_TOPIC, GROUP, "--batch", str(batch), *hold]
        super().__init__("demo.delay_worker", arguments, log=broker.log.with_name("worker.log"))

    def holds_or_has_ended(self) -> bool:
        """Return True if the worker will commit nothing more."""
        return self.held > 0 or self.has_ended

    def on_report(self, reported: dict[str, Any]) -> None:
        """Record a committed or held transaction."""
        self.held = reported.get("held", self.held)
        if "committed" in reported:
            self.committed.append(reported["committed"])


class Supervisor:
    """Keeps one worker running, and replaces it if it stops committing.

    librdkafka can hang in `send_offsets_to_transaction` after its coordinator restarts (librdkafka issue 5511).
    """

    def __init__(self, broker: ServedBroker, *, batch: int) -> None:
        self._broker = broker
        self._batch = batch
        self._silence = IdleTimer(SILENCE_SECONDS_MAX)
        self._workers = [RunningWorker(broker, batch=batch)]
        self._progress_count = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._workers[-1].stop()

    @property
    def transactions(self) -> int:
        """The number of transactions that all workers have reported."""
        return sum(len(worker.committed) for worker in self._workers)

    def check(self, story: Story) -> None:
        """Replace the worker if it has stalled."""
        if self.transactions != self._progress_count:
            self._silence, self._progress_count = IdleTimer(self._silence.seconds), self.transactions
        elif self._silence.has_expired():
            story.detail(
                f"the worker committed nothing for {self._silence.seconds} s: kill -9, and a new one takes over"
            )
            self._workers[-1].kill()
            self._workers.append(RunningWorker(self._broker, batch=self._batch))
            self._silence = IdleTimer(2 * self._silence.seconds)  # a new worker may have to wait for a rebalance


def sum_up_exactly_once(story: Story, broker: ServedBroker, flights: Sequence[Flight]) -> ExactlyOnce:
    """Sum the delays of all flights while killing workers and the broker.

    Raises:
        DemoFailedError: a sum is wrong, or the workers make no progress.
    """
    create_topic(broker, SUMS_TOPIC, partitions=SUMS_PARTITIONS)
    committed = Committed(broker.address, GROUP)
    batch = min(FLIGHTS_PER_TRANSACTION_MAX, len(flights) // TRANSACTIONS_MIN)
    transactions = summed_up = 0
    for hold_at in HOLDS_AT:
        worker = RunningWorker(broker, batch=batch, hold_at=hold_at)
        try:
            wait_until(worker.holds_or_has_ended, "the worker to open a transaction")
        finally:
            worker.kill()
        if not worker.held:
            raise DemoFailedError("a worker exited unexpectedly")
        transactions += len(worker.committed)
        summed_up += sum(worker.committed)
        story.detail(
            f"kill -9 of the worker after {summed_up:,} flights, with {worker.held:,} more in an open transaction"
        )
    with Supervisor(broker, batch=batch) as supervisor:
        away_seconds = _finish(story, broker, committed, supervisor, total=len(flights))
    transactions += supervisor.transactions
    sums, aborted = read_sums(broker)
    compare_sums(story, sums, delays_by_carrier(flight.value for flight in flights))
    story.detail(f"{transactions:,} transactions committed; {aborted:,} aborted records were hidden from consumers")
    return ExactlyOnce(len(flights), transactions, aborted, len(HOLDS_AT), away_seconds)


def _finish(story: Story, broker: ServedBroker, committed: Committed, supervisor: Supervisor, *, total: int) -> float:
    """Kill the broker while the last worker finishes. Return the broker's downtime in seconds."""
    progress = story.progress("summed", total=total)

    def on_poll() -> None:
        progress.reached(committed.last)
        supervisor.check(story)

    wait_until(lambda: committed.count() >= BROKER_KILLED_AFTER * total, "the worker to make progress", on_poll)
    killed_at = time.monotonic()
    broker.kill()
    broker.start()
    away_seconds = time.monotonic() - killed_at
    story.detail(f"kill -9 of the broker after {committed.last:,} flights; back after {away_seconds:.2f} s")

    wait_until(lambda: committed.count() == total, "the worker to finish", on_poll)
    progress.done(total)
    return away_seconds


def read_sums(broker: ServedBroker, topic: str = SUMS_TOPIC, *, partitions: int = SUMS_PARTITIONS) -> tuple[Sums, int]:
    """Return the committed sums by carrier, and the number of aborted records.

    Raises:
        DemoFailedError: the broker does not respond.
    """
    topic_partitions = [TopicPartition(topic, index, 0) for index in range(partitions)]
    seen = _read(broker, topic_partitions, "read_committed")
    everything = _read(broker, topic_partitions, "read_uncommitted")
    sums: dict[str, Counter[str]] = {}
    for carrier, value in seen:
        numbers = {name: number for name, number in json.loads(value).items() if name != "carrier"}
        sums.setdefault(carrier.decode(), Counter()).update(numbers)
    return {carrier: dict(counted) for carrier, counted in sums.items()}, len(everything) - len(seen)


def _read(broker: ServedBroker, topic_partitions: list[TopicPartition], isolation: str) -> list[tuple[bytes, bytes]]:
    consumer = Consumer(
        {
            "bootstrap.servers": broker.address,
            "group.id": f"{GROUP}-{isolation}",
            "isolation.level": isolation,
            "enable.partition.eof": True,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        | SILENT
    )
    consumer.assign(topic_partitions)
    found: list[tuple[bytes, bytes]] = []
    ended: set[int | None] = set()
    timer = IdleTimer()
    try:
        while len(ended) < len(topic_partitions):
            # Use poll: consume(n) would wait for its whole timeout, because fewer than n records exist.
            while (message := consumer.poll(SAMPLE_SECONDS)) is None:
                timer.check(f"the records of topic {topic_partitions[0].topic}")
            error = message.error()
            if error is None:
                found.append((message.key() or b"", message.value() or b""))
            elif error.code() == KafkaError._PARTITION_EOF:  # noqa: SLF001  the library's public name
                ended.add(message.partition())
            else:
                raise DemoFailedError(f"reading topic {topic_partitions[0].topic} failed: {error}")
    finally:
        consumer.close()
    return found


def compare_sums(story: Story, sums: Sums, expected: Sums) -> None:
    """Check the sums against a direct computation, and print the largest carriers.

    Raises:
        DemoFailedError: a sum differs.
    """
    if sums != expected:
        wrong = sorted(carrier for carrier in sums | expected if sums.get(carrier) != expected.get(carrier))
        raise DemoFailedError(f"the sums of {', '.join(wrong)} are wrong: got {sums}, expected {expected}")
    largest = sorted(expected, key=lambda carrier: -expected[carrier]["flights"])[:SHOWN_CARRIERS]
    shown = "; ".join(
        f"{carrier} {expected[carrier]['flights']:,} flights, "
        f"{expected[carrier]['minutes'] / max(1, expected[carrier]['arrived']):.1f} minutes late"
        for carrier in largest
    )
    story.detail(f"the sums of all {len(expected)} carriers match a direct computation: {shown}")
