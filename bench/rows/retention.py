"""The processor time that a `retention.bytes` adds to each record, by rolling and deleting segments."""

from functools import cache, partial
from pathlib import Path
from typing import Final

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

from bench.harness.loads import KIB, TIMEOUT_S, client_settings, create_topic, delete_topic, loadgen
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session
from bench.harness.systems import new_broker, new_folder, processor_ms
from demo.served_broker import ServedBroker
from tests.support.waiting import wait_until

_PROMPT_DELETION: Final = ("--set", "retention.check.interval.ms=250", "--set", "file.delete.delay.ms=0")
_RECORDS_PER_S: Final = 150_000
_RETENTIONS_PER_ROUND: Final = 8


def _start_offset(address: str, topic: str) -> int:
    admin = AdminClient(client_settings(address))
    (listed,) = admin.list_offsets({TopicPartition(topic, 0): OffsetSpec.earliest()}).values()
    return int(listed.result(TIMEOUT_S).offset)


@cache
def _broker(session: Session) -> tuple[ServedBroker, Path]:
    data = new_folder() / "data"
    return session.enter_context(new_broker(session, *_PROMPT_DELETION, data=data)), data


def _produce(broker: ServedBroker, data: Path, seconds: float, *, has_retention: bool) -> Figures:
    """Return the processor time for a record. It leaves out the deletion of the topic, which frees the rest."""
    count = round(_RECORDS_PER_S * seconds)
    limit = count * KIB // _RETENTIONS_PER_ROUND if has_retention else -1
    topic = create_topic(broker.address, config={"retention.bytes": str(limit)})
    before_ms = processor_ms(broker.ready["pid"])
    loadgen("produce", broker.address, topic=topic, size=KIB, n=count)
    used_ms = processor_ms(broker.ready["pid"]) - before_ms
    if has_retention and seconds >= 1 and not _start_offset(broker.address, topic):
        raise MeasurementError("the retention deleted no segment during the round")
    delete_topic(broker.address, topic)
    wait_until(lambda: not any((data / ".deleted").iterdir()))  # or the next round would pay for it
    return {VALUE: 1000 * used_ms / count}


def _side(session: Session, *, has_retention: bool) -> Run:
    run = partial(_produce, *_broker(session), has_retention=has_retention)
    run(session.brief_s)
    return run


ROWS: Final = (
    Row(
        "retention-cost",
        "The broker's processor time for a 1 KiB record, with a `retention.bytes` of an eighth of a round, four "
        "checks a second and no deletion delay",
        "µs",
        partial(_side, has_retention=True),
        partial(_side, has_retention=False),
        "No retention",
    ),
)
