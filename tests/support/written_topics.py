"""Read a topic's committed records, and the offsets and transaction state of a Spark sink."""

import asyncio
import contextlib

from exactlog.client.adapters import connect
from exactlog.client.ports import EARLIEST, LATEST, ClientSettings, IsolationLevel
from exactlog.client.transactions import ONGOING
from exactlog.core.model.ids import TopicPartition

SETTINGS = ClientSettings(deadline_ms=60_000)
PATIENCE_S = 120


def committed_in(bootstrap, topic, *, while_open=False):
    """Return the records that a read_committed consumer sees, each with its batch header, by partition.

    Markers can be written shortly after the EndTxn response, so this waits for them. Pass `while_open` to skip the wait
    if a transaction is meant to stay open.
    """
    return asyncio.run(_committed_in(bootstrap, topic, while_open=while_open))


def committed_values(bootstrap, topic, *, while_open=False):
    """Return the committed values of all partitions, sorted."""
    return sorted(
        consumed.record.value
        for found in committed_in(bootstrap, topic, while_open=while_open).values()
        for consumed in found
    )


def recorded_offsets(bootstrap, txn_app_id):
    """Return the (offset, metadata) that a sink's group has committed, by (topic, partition)."""

    async def ask():
        async with connect(f"kafka://{bootstrap}", SETTINGS) as client:
            found = await client.list_committed_offsets(f"exactlog-sink-{txn_app_id}")
            return {tuple(place): (committed.offset, committed.metadata) for place, committed in found.items()}

    return asyncio.run(ask())


def is_ongoing(bootstrap, txn_app_id):
    """Return whether the sink's transaction is in the Ongoing state."""

    async def ask():
        async with connect(f"kafka://{bootstrap}", SETTINGS) as client:
            return (await client.describe_transaction(f"exactlog-sink-{txn_app_id}")).state == ONGOING

    return asyncio.run(ask())


async def _committed_in(bootstrap, topic, *, while_open):
    async with connect(f"kafka://{bootstrap}", SETTINGS) as client:
        places = [TopicPartition(topic, number) for number in range(await client.partition_count(topic))]
        latest = dict.fromkeys(places, LATEST)
        starts = await client.list_offsets(dict.fromkeys(places, EARLIEST))
        async with asyncio.timeout(PATIENCE_S):
            while True:
                stable = await client.list_offsets(latest, isolation=IsolationLevel.READ_COMMITTED)
                if while_open or stable == await client.list_offsets(latest):
                    break
                await asyncio.sleep(0.01)
        found = {place.partition: [] for place in places}
        reading = client.consume(
            {place: listed.offset for place, listed in starts.items()},
            ends={place: listed.offset for place, listed in stable.items()},
            isolation=IsolationLevel.READ_COMMITTED,
        )
        async with asyncio.timeout(PATIENCE_S), contextlib.aclosing(reading):
            async for consumed in reading:
                found[consumed.place.partition].append(consumed)
        return found
