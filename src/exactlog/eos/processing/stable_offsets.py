"""Reads a group's offsets, which a coordinator withholds while an open transaction may change them."""

from collections.abc import Iterable
from typing import Final

from confluent_kafka import Consumer, KafkaException, TopicPartition

from exactlog.eos.consumer_state import PartitionKey

_TIMEOUT_S: Final = 1.0
_TRANSIENT: Final = frozenset(
    {
        "_TIMED_OUT",
        "_TRANSPORT",
        "_WAIT_COORD",
        "NOT_COORDINATOR",
        "COORDINATOR_LOAD_IN_PROGRESS",
        "COORDINATOR_NOT_AVAILABLE",
        "UNSTABLE_OFFSET_COMMIT",
    }
)


def stable_offsets(consumer: Consumer, partitions: Iterable[PartitionKey]) -> list[TopicPartition] | None:
    """Return the offsets, or None if another member's transaction is open or the broker is restarting."""
    try:
        offsets = consumer.committed([TopicPartition(*partition) for partition in partitions], _TIMEOUT_S)
    except KafkaException as error:
        if error.args[0].name() not in _TRANSIENT:
            raise
        return None
    is_withheld = any(each.error is not None and each.error.name() in _TRANSIENT for each in offsets)
    return None if is_withheld else offsets
