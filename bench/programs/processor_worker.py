"""Bills a backlog, with `Processor` or by hand, and prints the rate and the peak memory as JSON."""

import json
import re
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from confluent_kafka import Consumer, KafkaException, Producer

from exactlog.eos import Processor

BATCH_RECORDS: Final = 1_000
TIMEOUT_S: Final = 60
SETTINGS: Final = {"log_level": 0, "fetch.queue.backoff.ms": 10}
"""Both sides get the short pause, without which the hand-written loop would idle for seconds."""


def invoice(order: bytes) -> str:
    fields = json.loads(order)
    return json.dumps({"cents": fields["quantity"] * fields["unit_cents"]})


def with_processor(kafka: dict[str, Any], source: str, target: str, count: int, *, tracing: bool = False) -> float:
    """Return the time from the order after the first `BATCH_RECORDS` to the last one, as `by_hand` does."""
    times = []
    timed_offsets = {BATCH_RECORDS, count - 1}

    def bill(order: Any, transaction: Any) -> None:
        transaction.send(target, invoice(order.value()), key=order.key())
        if order.offset() in timed_offsets:
            times.append(time.perf_counter())

    Processor(kafka, group=target, topics=[source], handle=bill, tracing=tracing).run(follow=False)
    return times[-1] - times[0]


def with_tracing(kafka: dict[str, Any], source: str, target: str, count: int) -> float:
    """Record every span with OpenTelemetry's SDK, and discard it in place of its export."""
    from opentelemetry import trace  # noqa: PLC0415  the other rows measure their memory
    from opentelemetry.sdk.trace import TracerProvider, export  # noqa: PLC0415

    class Discarding(export.SpanExporter):
        def export(self, spans: Sequence[object]) -> export.SpanExportResult:
            exported.append(len(spans))
            return export.SpanExportResult.SUCCESS

    exported: list[int] = []
    provider = TracerProvider()
    provider.add_span_processor(export.BatchSpanProcessor(Discarding(), max_queue_size=count))
    trace.set_tracer_provider(provider)
    seconds = with_processor(kafka, source, target, count, tracing=True)
    provider.shutdown()
    if sum(exported) < count:
        sys.exit(f"only {sum(exported)} of {count} orders have a span")
    return seconds


def by_hand(kafka: dict[str, Any], source: str, target: str, count: int, *, commit_records: int) -> float:
    times: list[float] = []
    timed_offsets = {BATCH_RECORDS, count - 1}
    producer = Producer({**kafka, "transactional.id": target})
    producer.init_transactions(TIMEOUT_S)
    consumer: Any = Consumer(
        {**kafka, "group.id": target, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    )
    consumer.subscribe([source])
    while count:
        orders = consumer.consume(min(commit_records, count), TIMEOUT_S)
        count -= len(orders)
        producer.begin_transaction()
        for order in orders:
            if order.error():
                raise KafkaException(order.error())
            producer.produce(target, invoice(order.value()), key=order.key())
            if order.offset() in timed_offsets:
                times.append(time.perf_counter())
        offsets = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)
    consumer.close()
    return times[-1] - times[0]


def main() -> None:
    loop, address, source, target, count = sys.argv[1:]
    if loop.isdigit():
        copy: Callable[..., float] = partial(by_hand, commit_records=int(loop))
    else:
        copy = with_tracing if loop == "traced" else with_processor
    seconds = copy({"bootstrap.servers": address, **SETTINGS}, source, target, int(count))
    report(int(count), seconds, record_us=seconds * 1e6 / (int(count) - BATCH_RECORDS))


def report(count: int, seconds: float, **figures: float) -> None:
    print(json.dumps({"value": (count - BATCH_RECORDS) / seconds, "peak_mb": peak_mb(), **figures}))


def peak_mb() -> float:
    # getrusage would include the peak of the parent process.
    [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
    return int(peak_kib) * 1024 / 1e6


if __name__ == "__main__":
    main()
