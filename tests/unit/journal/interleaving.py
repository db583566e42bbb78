"""Helpers that replicate or trim a topic at a chosen point within another call."""

from exactlog.client import TopicPartition
from exactlog.journal.replication.partition_replicator import PartitionReplicator
from exactlog.journal.replication.replication_metrics import ReplicationMetrics


def after_next_call(owner, name, interfere):
    """Await `interfere()` once, after an async method has computed its result and before its caller gets it."""
    method = getattr(owner, name)

    async def interrupted(*arguments, **options):
        setattr(owner, name, method)
        result = await method(*arguments, **options)
        await interfere()
        return result

    setattr(owner, name, interrupted)


async def replicate(journals, topic, before=None):
    """Replicate the first partition up to an offset, by default its end, and return that offset."""
    parts, partition = journals.parts, TopicPartition(topic, 0)
    if before is None:
        before = await parts.log.end(partition)
    stored = parts.store.topic(topic).partition(0)
    await PartitionReplicator(partition, stored, parts.log, parts.clock, ReplicationMetrics()).catch_up(before)
    return before


async def trim(journals, topic, before=None):
    """Replicate as `replicate` does, and delete those records from the log."""
    await journals.parts.client.delete_records({TopicPartition(topic, 0): await replicate(journals, topic, before)})
