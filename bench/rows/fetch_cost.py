"""What confluent-kafka's consumers cost the broker: processor time for idle partitions, and memory for a long read."""

from collections.abc import Callable, Generator
from contextlib import closing
from functools import cache, partial
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition

from bench.harness.latency import consumer_at_end, next_value, topic_with
from bench.harness.loads import TIMEOUT_S, alter_config, client_settings, loadgen
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms
from bench.harness.systems import new_broker, new_folder, processor_ms, shared_broker
from tests.peers.probe import peak_mb
from tests.support.reader_crowds import evict_from_page_cache

PARTITIONS: Final = 500
_TOPIC: Final = "scans"
_SCAN_PARTITIONS: Final = 8
_SCAN_BYTES: Final = 50_000

Reader = Callable[[str], Generator[int]]
"""Reads the topic from its start, and yields the number of records of each poll."""


def _time_per_record(assigned: int, session: Session) -> Run:
    broker = shared_broker(session)
    topic = topic_with(broker.address, PARTITIONS)
    producer = Producer(client_settings(broker.address) | {"linger.ms": 0})
    producer.list_topics(topic, TIMEOUT_S)

    def pass_record(consumer: Consumer) -> None:
        producer.produce(topic, b"order", partition=0)
        if next_value(consumer) != b"order":
            raise MeasurementError("the consumer got another record")

    def run(seconds: float) -> Figures:
        with closing(consumer_at_end(broker.address, topic, assigned)) as consumer:
            began_ms = processor_ms(broker.ready["pid"])
            count = len(latencies_ms(partial(pass_record, consumer), seconds))
            used_ms = processor_ms(broker.ready["pid"]) - began_ms
        producer.flush(TIMEOUT_S)
        return {VALUE: 1000 * used_ms / count}

    run(session.options.seconds)  # meanwhile, the new partitions get their first versions
    return run


def _scan_count(session: Session) -> int:
    return session.size(2 * 10**9, quick=20 * 10**6) // _SCAN_BYTES


@cache
def _filled_directory(session: Session) -> Path:
    data = new_folder() / "data"
    with new_broker(session, data=data) as broker:
        shape = {"topic": _TOPIC, "partitions": _SCAN_PARTITIONS, "size": _SCAN_BYTES}
        loadgen("produce", broker.address, **shape, n=_scan_count(session))
    return data


def _replay(address: str) -> Generator[int]:
    with closing(Consumer(client_settings(address) | {"group.id": "replay"})) as consumer:
        consumer.assign([TopicPartition(_TOPIC, index, 0) for index in range(_SCAN_PARTITIONS)])
        while True:
            yield sum(not message.error() for message in consumer.consume(100, 0.2))


def _share(address: str) -> Generator[int]:
    alter_config(address, "group", "workers", {"share.auto.offset.reset": "earliest"})
    with ShareConsumer(client_settings(address) | {"group.id": "workers"}) as consumer:
        consumer.subscribe([_TOPIC])
        while True:
            yield sum(not message.error() for message in consumer.poll(0.2))


def _peaks(read: Reader, session: Session) -> Run:
    """Return the peak memory of a new broker after a tenth of the records, and after all of them."""
    data, total = _filled_directory(session), _scan_count(session)

    def run(_seconds: float) -> Figures:
        peaks = {}
        count = 0
        with new_broker(session, data=data) as broker, closing(read(broker.address)) as polls:
            evict_from_page_cache(data)
            for key, wanted in (("tenth", total // 10), (VALUE, total)):
                while count < wanted:
                    count += next(polls)
                peaks[key] = peak_mb(broker.ready["pid"])
        return peaks

    return run


def _memory_row(name: str, work: str, read: Reader) -> Row:
    side = partial(_peaks, read)
    description = f"Peak memory in {work} of 2 GB"
    return Row(name, description, "MB", side, side, "Its first tenth", (VALUE, "tenth"), is_default=False, rounds_max=1)


ROWS: Final = (
    Row(
        "idle-partitions",
        f"Processor time for a record, beside {PARTITIONS - 1} idle partitions, `linger.ms=0`",
        "µs",
        partial(_time_per_record, PARTITIONS),
        partial(_time_per_record, 1),
        "None idle",
        is_default=False,
    ),
    _memory_row("memory-replay", "a cold replay", _replay),
    _memory_row("memory-share", "a share read", _share),
)
