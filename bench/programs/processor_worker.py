"""Bills a backlog as the README's example does, with `Processor`, by hand or with a peer. Prints its figures as JSON.

An order's price is its number, by which every side starts and stops its clock.
"""

import asyncio
import json
import re
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import msgspec
from confluent_kafka import Consumer, KafkaException, Producer

from exactlog.eos import Processor

# ruff: noqa: PLC0415  each side imports only its own libraries, because some rows measure memory

BATCH_RECORDS: Final = 1_000
COMMIT_RECORDS: Final = 10 * BATCH_RECORDS
TIMEOUT_S: Final = 60
SETTINGS: Final = {"log_level": 0, "fetch.queue.backoff.ms": 10}
"""Both sides get the short pause, without which the hand-written loop would idle for seconds."""


@dataclass
class Order:
    item: str
    count: int
    price: int


@dataclass
class Job:
    """One side's work. `times` gets the times of the order after the first `BATCH_RECORDS`, and of the last one."""

    kafka: dict[str, Any]
    source: str
    target: str
    count: int
    times: list[float] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.timed = {BATCH_RECORDS, self.count - 1}

    def note_time(self) -> None:
        self.times.append(time.perf_counter())

    def invoice(self, order: dict[str, Any]) -> dict[str, Any]:
        if order["price"] in self.timed:
            self.note_time()
        return {"item": order["item"], "cents": order["count"] * order["price"]}

    def process(self, **options: Any) -> None:
        Processor(self.kafka, group=self.target, topics=[self.source], **options).run(follow=False)


def typed(job: Job, kind: Any = Order, *, tracing: bool = False) -> None:
    target, timed = job.target, job.timed

    def bill(order: kind, transaction: Any) -> None:
        invoice = {"item": order.item, "cents": order.count * order.price}
        transaction.send(target, invoice, key=transaction.record.key())
        if order.price in timed:
            job.note_time()

    job.process(handle=bill, tracing=tracing)


def with_pydantic(job: Job) -> None:
    from pydantic import create_model

    typed(job, create_model("Order", item=str, count=int, price=int))


def in_lists(job: Job) -> None:
    def bill(orders: list[dict[str, Any]], transaction: Any) -> None:
        for order, record in zip(orders, transaction.records, strict=True):
            transaction.send(job.target, job.invoice(order), key=record.key())

    job.process(handle_batch=bill)


def untyped(job: Job) -> None:
    def bill(record: Any, transaction: Any) -> None:
        transaction.send(job.target, json.dumps(job.invoice(json.loads(record.value()))), key=record.key())

    job.process(handle=bill)


def transactions(job: Job, commit_records: int) -> Iterator[tuple[list[Any], Producer]]:
    """Yield the records of each transaction of a hand-written loop, with its producer."""
    producer = Producer({**job.kafka, "transactional.id": job.target})
    producer.init_transactions(TIMEOUT_S)
    group = {"group.id": job.target, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(job.kafka | group)) as consumer:
        consumer.subscribe([job.source])
        left = job.count
        while left:
            records = consumer.consume(min(commit_records, left), TIMEOUT_S)
            left -= len(records)
            producer.begin_transaction()
            yield records, producer
            offsets = consumer.position(consumer.assignment())
            producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
            producer.commit_transaction(TIMEOUT_S)


def by_hand(job: Job, commit_records: int = COMMIT_RECORDS, loads: Any = json.loads, dumps: Any = json.dumps) -> None:
    target, timed = job.target, job.timed
    for records, producer in transactions(job, commit_records):
        for record in records:
            if record.error():
                raise KafkaException(record.error())
            order = loads(record.value())
            invoice = {"item": order["item"], "cents": order["count"] * order["price"]}
            producer.produce(target, dumps(invoice), key=record.key())
            if order["price"] in timed:
                job.note_time()


@contextmanager
def recording_spans(count: int) -> Iterator[None]:
    """Record every span with OpenTelemetry's SDK, and discard it in place of its export."""
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider, export

    class Discarding(export.SpanExporter):
        def export(self, spans: Sequence[object]) -> export.SpanExportResult:
            exported.append(len(spans))
            return export.SpanExportResult.SUCCESS

    exported: list[int] = []
    provider = TracerProvider()
    provider.add_span_processor(export.BatchSpanProcessor(Discarding(), max_queue_size=count))
    trace.set_tracer_provider(provider)
    yield
    provider.shutdown()
    if sum(exported) < count:
        sys.exit(f"only {sum(exported)} of {count} orders have a span")


def traced(job: Job) -> None:
    with recording_spans(job.count):
        typed(job, tracing=True)


def traced_by_hand(job: Job) -> None:
    """Make the spans that `Processor` makes, and pass each trace on."""
    from opentelemetry import propagate, trace

    with recording_spans(job.count):
        tracer = trace.get_tracer("billing")
        for records, producer in transactions(job, COMMIT_RECORDS):
            for record in records:
                attributes = {
                    "messaging.system": "kafka",
                    "messaging.operation.name": "process",
                    "messaging.operation.type": "process",
                    "messaging.consumer.group.name": job.target,
                    "messaging.destination.name": record.topic(),
                    "messaging.destination.partition.id": str(record.partition()),
                    "messaging.kafka.offset": record.offset(),
                }
                parent = propagate.extract({name: value.decode() for name, value in record.headers()})
                with tracer.start_as_current_span(f"process {job.source}", parent, trace.SpanKind.CONSUMER, attributes):
                    headers: dict[str, Any] = {}
                    propagate.inject(headers)
                    invoice = json.dumps(job.invoice(json.loads(record.value())))
                    producer.produce(job.target, invoice, key=record.key(), headers=headers)


def with_quix(job: Job) -> None:
    from quixstreams import Application

    with TemporaryDirectory() as folder:
        application = Application(
            job.kafka["bootstrap.servers"],
            consumer_group=job.target,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            commit_every=COMMIT_RECORDS,
            commit_interval=1,
            consumer_extra_config=SETTINGS,
            state_dir=folder,
            loglevel="ERROR",
        )
        orders = application.dataframe(application.topic(job.source))
        orders.apply(job.invoice).to_topic(application.topic(job.target))
        application.run(count=job.count, collect=False)


async def with_faststream(job: Job) -> None:
    """Use its fastest form, whose batches have no keys and are handled at least once."""
    from faststream import AckPolicy
    from faststream.kafka import KafkaBroker

    broker, done = KafkaBroker(job.kafka["bootstrap.servers"], logger=None, max_batch_size=900_000), asyncio.Event()
    batches = {"batch": True, "max_records": 5_000, "ack_policy": AckPolicy.ACK, "auto_offset_reset": "earliest"}

    async def bill(orders: list[dict]) -> None:  # type: ignore[type-arg]  # as its users write it
        await broker.publish_batch(*map(job.invoice, orders), topic=job.target)
        if len(job.times) == len(job.timed):
            done.set()

    broker.subscriber(job.source, group_id=job.target, **batches)(bill)
    await broker.start()
    await done.wait()
    await broker.stop()


SIDES: Final[dict[str, Callable[[Job], None]]] = {
    "processor": typed,
    "pydantic": with_pydantic,
    "lists": in_lists,
    "untyped": untyped,
    "traced": traced,
    "by-hand": by_hand,
    "by-hand-short": partial(by_hand, commit_records=BATCH_RECORDS),
    "by-hand-msgspec": partial(by_hand, loads=msgspec.json.Decoder().decode, dumps=msgspec.json.Encoder().encode),
    "by-hand-traced": traced_by_hand,
    "quix": with_quix,
    "faststream": lambda job: asyncio.run(with_faststream(job)),
}


def main() -> None:
    side, address, source, target, count = sys.argv[1:]
    job = Job({"bootstrap.servers": address, **SETTINGS}, source, target, int(count))
    SIDES[side](job)
    report(job.count, job.times[-1] - job.times[0])


def report(count: int, seconds: float, **figures: float) -> None:
    print(json.dumps({"value": (count - BATCH_RECORDS) / seconds, "peak_mb": peak_mb(), **figures}))


def peak_mb() -> float:
    # getrusage would include the peak of the parent process.
    [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return int(peak_kib) * 1024 / 1e6


if __name__ == "__main__":
    main()
