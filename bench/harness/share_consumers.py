"""Share consumers of confluent-kafka that work through a backlog."""

import multiprocessing
import time
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from threading import Barrier
from typing import Final

from confluent_kafka import AcknowledgeType, Producer, ShareConsumer

from bench.harness.librdkafka import WORKERS
from bench.harness.loads import TIMEOUT_S, alter_config, client_settings, create_topic, delete_topic
from bench.harness.rows import VALUE, Figures, MeasurementError

_BACKLOG_PER_SECOND: Final = 400_000
_RECORD: Final = b"x" * 100
_IDLE_S: Final = 1
"""A worker that gets no records for this long has reached the end of the backlog."""


def consume_shared(address: str, seconds: float, *, fails_one_in: int = 0) -> Figures:
    """Run worker processes on one partition. Each waits for its acknowledgements to be confirmed after every poll.

    With `fails_one_in`, the workers release those jobs in every attempt, and only the other jobs count.
    """
    topic = create_topic(address)
    alter_config(address, "group", topic, {"share.auto.offset.reset": "earliest"})
    producer = Producer(client_settings(address) | {"batch.num.messages": 100, "queue.buffering.max.messages": 0})
    for _ in range(round(_BACKLOG_PER_SECOND * seconds)):
        producer.produce(topic, _RECORD)
    if producer.flush(TIMEOUT_S):
        raise MeasurementError("the backlog was not delivered")
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(WORKERS, context) as pool:
        work = partial(_work, address, seconds=seconds, start=manager.Barrier(WORKERS), fails_one_in=fails_one_in)
        counts, durations_s = zip(*pool.map(work, [topic] * WORKERS), strict=True)
    delete_topic(address, topic)
    return {VALUE: sum(counts) / max(durations_s)}


def _work(address: str, topic: str, *, seconds: float, start: Barrier, fails_one_in: int) -> tuple[int, float]:
    """Return the number of accepted records, and the time until the last of them."""
    mode = {"share.acknowledgement.mode": "explicit"} if fails_one_in else {}
    work = partial(_fail_some, one_in=fails_one_in) if fails_one_in else _accept_some
    with ShareConsumer(client_settings(address) | {"group.id": topic} | mode) as consumer:
        consumer.subscribe([topic])
        deadline = time.monotonic() + TIMEOUT_S
        while not work(consumer):  # the join is not measured
            if time.monotonic() > deadline:
                raise MeasurementError("a worker got no records")
        start.wait(TIMEOUT_S)
        total = 0
        elapsed_s = 0.0
        began = time.perf_counter()
        while elapsed_s < seconds and (count := work(consumer)):
            total += count
            elapsed_s = time.perf_counter() - began
    return total, elapsed_s


def _fail_some(consumer: ShareConsumer, *, one_in: int) -> int:
    """Poll until a job succeeds or none is left, and return the number of accepted jobs."""
    accepted = 0
    while not accepted and (messages := consumer.poll(_IDLE_S)):
        for message in messages:
            offset = message.offset()
            if offset is None:
                raise MeasurementError("a record has no offset")
            is_done = offset % one_in != 0
            consumer.acknowledge(message, AcknowledgeType.ACCEPT if is_done else AcknowledgeType.RELEASE)
            accepted += is_done
        if any(consumer.commit_sync().values()):
            raise MeasurementError("an acknowledgement failed")
    return accepted


def _accept_some(consumer: ShareConsumer) -> int:
    messages = consumer.poll(_IDLE_S)
    if any(message.error() or message.delivery_count() != 1 for message in messages):
        raise MeasurementError("a record has an error, or was delivered twice")
    if any(consumer.commit_sync().values()):
        raise MeasurementError("an acknowledgement failed")
    return len(messages)
