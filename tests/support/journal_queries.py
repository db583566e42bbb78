"""Compares the event journal's queries with a model, while a store replicates a random log step by step."""

import random
from contextlib import suppress

from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Conflict, Envelope, Journals
from exactlog.journal.replication.partition_replicator import PartitionReplicator
from exactlog.journal.replication.replication_metrics import ReplicationMetrics

TOPIC = "orders"
PARTITIONS = 2


async def replicate(journals, topic_partition, end):
    """Replicate a partition into the store of open journals, up to an offset."""
    parts = journals.parts
    journal = parts.store.topic(topic_partition.topic).partition(topic_partition.partition)
    await PartitionReplicator(topic_partition, journal, parts.log, parts.clock, ReplicationMetrics()).catch_up(end)


async def write_random_log(journals, chance):
    """Return the model: for each existing journal, the (value, is tagged) of its events that are not deleted."""
    model, last = {}, {}
    for step in range(60):
        key_id = chance.choice("abcdef")
        journal, action = (
            journals[TOPIC, key_id],
            chance.choices(["append", "lose", "delete", "purge"], [7, 1, 1, 1])[0],
        )
        if action == "append":
            events = [((step, at), chance.random() < 0.5) for at in range(chance.randint(1, 3))]
            await journal.append(
                [Envelope(list(value), {"red"} if is_red else {"red-ish"}) for value, is_red in events]
            )
            model[key_id] = model.get(key_id, []) + events
            last[key_id] = last.get(key_id, 0) + len(events)
        elif action == "lose":  # this purge is in the log, and has no effect
            with suppress(Conflict):
                await journal.purge(expect=1_000)
        elif action == "delete" and key_id in model:
            kept = chance.randint(0, max(0, len(model[key_id]) - 1))
            await journal.delete(last[key_id] - kept)
            model[key_id] = model[key_id][len(model[key_id]) - kept :]
        elif key_id in model:
            await journal.purge(**chance.choice([{}, {"expect": last[key_id]}]))
            del model[key_id], last[key_id]
    return model


async def check_queries_at_every_lag(store, *, seed):
    async with Journals.open("memory:", store=store) as journals:
        await journals.parts.client.create_topic(TOPIC, partitions=PARTITIONS)
        model = await write_random_log(journals, random.Random(seed))
        red = sorted((value, key_id) for key_id, events in model.items() for value, is_red in events if is_red)
        assert red
        for sixth in range(7):
            for topic_partition in (TopicPartition(TOPIC, partition) for partition in range(PARTITIONS)):
                await replicate(journals, topic_partition, await journals.parts.log.end(topic_partition) * sixth // 6)

            assert sorted([key_id async for key_id in journals.ids(TOPIC)]) == sorted(model)
            found = [event async for event in journals.read_tagged(TOPIC, "red")]
            by_partition = sorted(found, key=lambda event: event.record.partition)
            partition_of = {event.key_id: event.record.partition for event in found}
            assert [(tuple(event.record.event), event.key_id) for event in by_partition] == sorted(
                red, key=lambda event: partition_of[event[1]]
            )
            assert (times := [event.record.timestamp for event in found]) == sorted(times)
            for key_id in "abcdef":
                newest_first = [tuple(record.event) async for record in journals[TOPIC, key_id].read(backwards=True)]
                assert newest_first == [value for value, _ in reversed(model.get(key_id, []))]
