"""Reads a group's offsets, which a coordinator withholds while an open transaction may change them."""

from collections.abc import Iterable
from typing import Final

from confluent_kafka import Consumer, KafkaException, TopicPartition

from exactlog.core.group.limits import is_processor_group
from exactlog.core.group.pass_format import GroupOffset, decode_metadata
from exactlog.eos.consumer_state import PartitionKey

_TIMEOUT_S: Final = 1.0
_TRANSIENT: Final = frozenset(
    {
        "_TIMED_OUT",
        "_TIMED_OUT_QUEUE",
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


def decode_offsets(offsets: Iterable[TopicPartition], *, cluster_id: str) -> dict[PartitionKey, GroupOffset]:
    """Return the committed offsets with the facts in their metadata, whichever client wrote it."""
    return {
        (each.topic, each.partition): decode_metadata(each.offset, _metadata_of(each), cluster_id=cluster_id)
        for each in offsets
        if each.offset >= 0
    }


def has_processor_offset(offsets: Iterable[TopicPartition]) -> bool:
    """Return whether a processor has committed one of the offsets, even if a tool has moved it since."""
    return is_processor_group(map(_metadata_of, offsets))


def _metadata_of(offset: TopicPartition) -> str | None:
    """Return an offset's metadata, or None if it is not text. Read that attribute nowhere else.

    librdkafka copies metadata without a terminator, and confluent-kafka decodes it up to the next NUL byte. It commits
    that byte too, so a processor's own metadata is always intact. Another client's is followed by arbitrary memory.
    """
    try:
        return offset.metadata
    except UnicodeDecodeError:
        return None
