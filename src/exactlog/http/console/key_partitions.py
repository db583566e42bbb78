"""Chooses the partition of a keyed record from the form.

Producers hash keys differently, and adding partitions changes every result. So only the log knows where a key is, and a
tombstone in any other partition would delete nothing.
"""

import zlib
from typing import Final

from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.record.batch_builder import NewRecord
from exactlog.http.exchange import Exchange
from exactlog.http.operations.browsing import browse
from exactlog.http.operations.selection import Selection
from exactlog.http.problems import ProblemError, invalid

_RECORDS_MAX: Final = 50
_NEWEST: Final = Selection(isolation="read_uncommitted")


def _partition_needed(reason: str) -> ProblemError:
    return invalid(f"nothing was written, because {reason}", "Enter the partition.")


async def partition_for(exchange: Exchange, topic: Topic, record: NewRecord) -> int | None:
    """Return the partition of a key's newest records, or None if any will do. Raises a 400 problem."""
    key = record.key
    if key is None or topic.partition_count == 1:
        return None
    if not exchange.caller.allows(Operation.READ, ResourceType.TOPIC, topic.name):
        raise _partition_needed("you may not read the topic, so the console cannot look for this key")
    page = await browse(exchange.caller, exchange.server.pacer, topic.name, _NEWEST, limit=_RECORDS_MAX, stored_key=key)
    partitions = sorted({partition for partition, _ in page.found})
    if len(partitions) > 1:
        raise _partition_needed(f"this key is in the partitions {', '.join(map(str, partitions))}")
    if partitions:
        return partitions[0]
    if page.remaining:
        raise _partition_needed("the topic is too large to search all of it for this key")
    if record.value is None:
        raise _partition_needed("no record has exactly this key, so a tombstone would delete nothing")
    return await _partition_for_new(exchange, topic, key)


async def _partition_for_new(exchange: Exchange, topic: Topic, key: bytes) -> int:
    """Hash as librdkafka does if only that explains the topic's newest records, and otherwise as Java does."""
    count = topic.partition_count
    page = await browse(exchange.caller, exchange.server.pacer, topic.name, _NEWEST, limit=_RECORDS_MAX)
    sample = [(partition, each.record.key) for partition, each in page.found if each.record.key]
    fits_crc = all(zlib.crc32(other) % count == partition for partition, other in sample)
    if fits_crc and any(partition_of_key(other, partition_count=count) != partition for partition, other in sample):
        return zlib.crc32(key) % count
    return partition_of_key(key, partition_count=count)
