"""Erases keys in one partition with the broker's own request, without the command's searches and checks."""

from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.delete_records import KeyErasure
from tests.support.wrong_clock import with_client


def key_erasure(*keys, end_offset=2**62, **fields):
    return KeyErasure(keys=keys, end_offset=end_offset, **fields)


def erase_in(broker, topic, *keys, partition=0, **fields):
    """Return the broker's status."""
    name, erasure = TopicPartition(topic, partition), key_erasure(*keys, **fields)
    return with_client(broker, lambda client: client.apply_key_erasure(name, erasure))
