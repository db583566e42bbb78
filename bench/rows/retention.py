"""The processor time that a `retention.bytes` adds to each record, by rolling and deleting segments."""

from contextlib import closing
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Final

from confluent_kafka import Consumer, TopicPartition

from bench.harness.loads import KIB, TIMEOUT_S, client_settings, create_topic, delete_topic, loadgen
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session
from bench.harness.systems import new_broker, new_folder, processor_ms
from demo.served_broker import ServedBroker
from tests.support.waiting import wait_until

_PROMPT_DELETION: Final = ("--set", "retention.check.interval.ms=250", "--set", "file.delete.delay.ms=0")
_PRODUCING: Final = "producing_us"
_RECORDS_PER_S: Final = 150_000
_RETENTIONS_PER_ROUND: Final = 8


def _start_offset(address: str, topic: str) -> int:
    with closing(Consumer({**client_settings(address), "group.id": topic})) as consumer:
        return consumer.get_watermark_offsets(TopicPartition(topic, 0), TIMEOUT_S)[0]


@cache
def _broker(session: Session) -> tuple[ServedBroker, Path]:
    data = new_folder() / "data"
    return session.enter_context(new_broker(session, *_PROMPT_DELETION, data=data)), data


def _produce(broker: ServedBroker, data: Path, seconds: float, *, has_retention: bool) -> Figures:
    """Return the processor time for a record, up to the deletion of the topic's files and without that deletion.

    The kernel charges the broker for each byte that it frees. Only the first figure has that cost on both sides.
    """
    count = round(_RECORDS_PER_S * seconds)
    limit = count * KIB // _RETENTIONS_PER_ROUND if has_retention else -1
    topic = create_topic(broker.address, config={"retention.bytes": str(limit)})
    before_ms = processor_ms(broker.ready["pid"])
    loadgen("produce", broker.address, topic=topic, size=KIB, n=count)
    producing_ms = processor_ms(broker.ready["pid"]) - before_ms
    if has_retention and seconds >= 1 and not _start_offset(broker.address, topic):
        raise MeasurementError("the retention deleted no segment during the round")
    delete_topic(broker.address, topic)
    wait_until(lambda: not any((data / ".deleted").iterdir()))
    total_ms = processor_ms(broker.ready["pid"]) - before_ms
    return {VALUE: 1000 * total_ms / count, _PRODUCING: 1000 * producing_ms / count}


def _side(session: Session, *, has_retention: bool) -> Run:
    run = partial(_produce, *_broker(session), has_retention=has_retention)
    run(session.brief_s)
    return run


_WORK: Final = (
    "Broker time for a 1 KiB record: `retention.bytes` of an eighth of a round, four checks a second, no delay"
)
_COST: Final = Row(
    "retention-cost",
    f"{_WORK}, until the topic is deleted",
    "µs",
    partial(_side, has_retention=True),
    partial(_side, has_retention=False),
    "No retention",
)

ROWS: Final = (
    _COST,
    replace(_COST, name="retention-cost-producing", work=f"{_WORK}, while producing", figures=(_PRODUCING, _PRODUCING)),
)
