"""The JSON values of Spark's Kafka source options, and the client options that do not affect the rows."""

import json
from typing import Final, Literal

from msgspec import Struct

from exactlog.core.model.ids import TopicPartition
from exactlog.core.text.quantities import whole_number
from exactlog.pipeline.errors import InvalidOptionError

EARLIEST: Final = -2
LATEST: Final = -1
"""The numbers that stand for a partition's first and last offset in `startingOffsets` and `endingOffsets`."""

_CLIENT_TUNING: Final = (
    "client.id",
    "client.dns.lookup",
    "connections.max.idle.ms",
    "metadata.max.age.ms",
    "receive.buffer.bytes",
    "reconnect.backoff.max.ms",
    "reconnect.backoff.ms",
    "request.timeout.ms",
    "retry.backoff.max.ms",
    "retry.backoff.ms",
    "send.buffer.bytes",
)
_CONSUMER_TUNING: Final = (
    "client.rack",
    "fetch.max.bytes",
    "fetch.max.wait.ms",
    "fetch.min.bytes",
    "group.id",
    "heartbeat.interval.ms",
    "max.partition.fetch.bytes",
    "max.poll.interval.ms",
    "max.poll.records",
    "session.timeout.ms",
)
_PRODUCER_TUNING: Final = (
    "acks",
    "batch.size",
    "buffer.memory",
    "delivery.timeout.ms",
    "enable.idempotence",
    "linger.ms",
    "max.block.ms",
    "max.in.flight.requests.per.connection",
    "max.request.size",
    "retries",
)
READ_TUNING: Final = frozenset(
    {f"kafka.{name}" for name in _CLIENT_TUNING + _CONSUMER_TUNING}
    | {"fetchoffset.numretries", "fetchoffset.retryintervalms", "groupidprefix", "kafkaconsumer.polltimeoutms"}
)
"""Options that tune the Java consumer, in lower case. A read accepts them, and they have no effect."""

WRITE_TUNING: Final = frozenset(f"kafka.{name}" for name in _CLIENT_TUNING + _PRODUCER_TUNING)
"""Options that tune the Java producer. A write accepts them, and is always idempotent and fully acknowledged."""

_INT64_MAX: Final = 2**63 - 1
_INT32_MAX: Final = 2**31 - 1


class Offsets(Struct, frozen=True):
    """An offset for each partition, from the option `option`. It may be `EARLIEST` or `LATEST`."""

    option: str
    by_partition: dict[TopicPartition, int]


class Times(Struct, frozen=True):
    """A time in milliseconds for all partitions or for each, from the option `option`."""

    option: str
    ms: int | dict[TopicPartition, int]


Bound = Literal["earliest", "latest"] | Offsets | Times
"""Where a read starts or ends."""


def parse_assignment(name: str, text: str) -> frozenset[TopicPartition]:
    """Parse `{"orders": [0, 1]}`."""
    error = InvalidOptionError(
        f"{name} must list partitions as JSON, not {text!r}", hint='For example: {"orders": [0, 1], "payments": [2]}'
    )
    topics = _json_object(text)
    if not topics or not all(isinstance(numbers, list) for numbers in topics.values()):
        raise error
    pairs = [(topic, number) for topic, numbers in topics.items() if isinstance(numbers, list) for number in numbers]
    if not pairs or not all(_is_within(number, 0, _INT32_MAX) for _, number in pairs):
        raise error
    return frozenset(TopicPartition(*pair) for pair in pairs)


def parse_offsets(name: str, text: str) -> Bound:
    """Parse `earliest`, `latest` or `{"orders": {"0": 23, "1": -2}}`."""
    if text.lower() in {"earliest", "latest"}:
        return "earliest" if text.lower() == "earliest" else "latest"
    numbers = _by_partition(text, least=EARLIEST)
    if numbers is None:
        raise InvalidOptionError(
            f"{name} must be earliest, latest, or JSON with an offset for each partition, not {text!r}",
            hint='For example: {"orders": {"0": 23, "1": -2}}. -2 means earliest, and -1 means latest.',
        )
    return Offsets(name, numbers)


def parse_times(name: str, text: str) -> Times:
    """Parse `{"orders": {"0": 1700000000000}}`."""
    numbers = _by_partition(text, least=0)
    if numbers is None:
        raise InvalidOptionError(
            f"{name} must be JSON with a time in milliseconds for each partition, not {text!r}",
            hint='For example: {"orders": {"0": 1700000000000, "1": 1700000000000}}',
        )
    return Times(name, numbers)


def _by_partition(text: str, *, least: int) -> dict[TopicPartition, int] | None:
    numbers = {}
    for topic, partitions in _json_object(text).items():
        if not isinstance(partitions, dict):
            return None
        for partition, number in partitions.items():
            is_partition = _is_within(whole_number(partition), 0, _INT32_MAX)
            if not is_partition or not _is_within(number, least, _INT64_MAX):
                return None
            numbers[TopicPartition(topic, int(partition))] = number
    return numbers or None


def _json_object(text: str) -> dict[str, object]:
    """Parse a JSON object. Any other text gives an empty one."""
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        return {}
    return found if isinstance(found, dict) else {}


def _is_within(number: object, least: int, most: int) -> bool:
    return type(number) is int and least <= number <= most
