"""The longest write to one topic, while other clients read a compacted segment and search a backfill by time."""

import os
import threading
import time
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Final

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, latencies_ms
from bench.harness.systems import KAFKA, Server, exactlog, new_kafka
from exactlog.core.config.topic_configs import TopicConfig
from tests.support.waiting import wait_until

READERS: Final = 6
SEARCHERS: Final = 4
DOCUMENT: Final = bytes(50_000)
GAP_EVERY: Final = 10
"""One document in this many has a shared key, so compaction leaves a gap in its place."""
WRITE_BYTES: Final = 100_000
DAY_MS: Final = 86_400_000
_QUEUED_MAX: Final = 1_000


class _Writer:
    """Writes each record as a batch of its own."""

    def __init__(self, address: str, topic: str, *, compression: str = "none") -> None:
        self._topic = topic
        errors = self._errors = list[KafkaError]()
        reports = {"delivery.report.only.error": True, "on_delivery": lambda error, _: errors.append(error)}
        batches = {"batch.num.messages": 1, "linger.ms": 0, "compression.type": compression}
        self._producer = Producer({**client_settings(address), **batches, **reports})

    def write(self, value: bytes, keys: Iterable[int] = (0,), *, timestamp_ms: int = 0) -> None:
        """Write the value once for each key, and wait for the acknowledgements. A timestamp of 0 means now."""
        for count, key in enumerate(keys, 1):
            self._producer.produce(self._topic, value, str(key), timestamp=timestamp_ms)
            if count % _QUEUED_MAX == 0:
                self._producer.flush(TIMEOUT_S)
        if self._producer.flush(TIMEOUT_S) or self._errors:
            raise MeasurementError(f"{self._topic} did not accept its records: {self._errors[:1]}")


def _consumer(address: str) -> closing[Consumer]:
    settings = {"group.id": "readers", "enable.auto.commit": False, "socket.timeout.ms": 300_000}
    return closing(Consumer({**client_settings(address), **settings}))


def _next_offset(consumer: Consumer) -> int | None:
    record = consumer.poll(TIMEOUT_S)
    if record is None or record.error():
        raise MeasurementError("a reader of the compacted topic got no record")
    return record.offset()


def _compacted_topic(address: str, segment_bytes: int) -> tuple[str, int]:
    """Fill a segment and wait for its compaction. Return the topic and its last offset."""
    topic = create_topic(address, config={"cleanup.policy": "compact", "segment.bytes": str(segment_bytes)})
    count = segment_bytes // len(DOCUMENT) + 2
    _Writer(address, topic).write(DOCUMENT, (number if number % GAP_EVERY else 0 for number in range(count)))

    def is_compacted() -> bool:
        time.sleep(1)
        with _consumer(address) as consumer:
            consumer.assign([TopicPartition(topic, 0, 0)])
            return _next_offset(consumer) != 0

    wait_until(is_compacted, timeout_s=TIMEOUT_S)
    return topic, count - 1


def _read(address: str, topic: str, last_offset: int, started: threading.Barrier, stop: threading.Event) -> None:
    with _consumer(address) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        _next_offset(consumer)
        started.wait()
        while not stop.is_set():
            if _next_offset(consumer) == last_offset:
                consumer.seek(TopicPartition(topic, 0, 0))


def _search(address: str, topic: str, expected: int, started: threading.Barrier, stop: threading.Event) -> None:
    time_ms = int(time.time() * 1000) - DAY_MS // 2
    with _consumer(address) as consumer:
        consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)
        started.wait()
        while not stop.is_set():
            (found,) = consumer.offsets_for_times([TopicPartition(topic, 0, time_ms)], TIMEOUT_S)
            if found.offset != expected:
                raise MeasurementError(f"a lookup by time found offset {found.offset} instead of {expected}")


def _longest_write(server: Server, session: Session) -> Run:
    address = server(session)
    documents, last_offset = _compacted_topic(address, session.size(TopicConfig().segment_bytes, quick=4 * 1024**2))
    events = create_topic(address)
    backfilled = session.size(300_000, quick=2_000)
    loader = _Writer(address, events)
    loader.write(b"old", range(backfilled), timestamp_ms=int(time.time() * 1000) - DAY_MS)
    loader.write(b"new")
    writer = _Writer(address, create_topic(address), compression="gzip")
    write = partial(writer.write, os.urandom(WRITE_BYTES).hex().encode())  # gzip halves hexadecimal text
    write()
    os.sync()

    def run(seconds: float) -> Figures:
        started = threading.Barrier(READERS + SEARCHERS + 1, timeout=TIMEOUT_S)
        stop = threading.Event()
        with ThreadPoolExecutor(READERS + SEARCHERS) as threads:
            clients = [threads.submit(_read, address, documents, last_offset, started, stop) for _ in range(READERS)]
            clients += [threads.submit(_search, address, events, backfilled, started, stop) for _ in range(SEARCHERS)]
            try:
                started.wait()
                return {VALUE: max(latencies_ms(write, seconds))}
            finally:
                stop.set()
                for client in clients:
                    client.result()

    run(session.options.seconds)
    return run


def _kafka(session: Session) -> str:
    kafka = session.enter_context(new_kafka())
    session.callback(kafka.kill)
    return kafka.bootstrap_servers


ROWS: Final = (
    Row(
        "busy-readers",
        "Longest compressed write of 100 KB, with six readers of a compacted segment and four lookups that scan",
        "ms",
        partial(_longest_write, exactlog()),
        partial(_longest_write, _kafka),
        f"{KAFKA}, no sync",
        timeout_s=600,
        is_default=False,
    ),
)
