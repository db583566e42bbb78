"""Checks that a store and a log belong together.

A store's pointers are offsets in one particular topic. Against a topic that was recreated, or a log that was restored
from an older backup, the same offsets name other records, and readers and replicators would skip those records as
already replicated. `store_positions` has the check; this module runs it against a broker.
"""

from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.store_positions import Histories, StorePositions


class TopicInfo(Struct, frozen=True):
    """A topic's identity and configuration. `topic_id` is None on brokers without topic ids.

    `histories` is set only by `checked_topic`.
    """

    name: str
    topic_id: UUID | None
    partition_count: int
    configs: dict[str, str | None]
    histories: Histories = {}


class LostOffsets(Struct, frozen=True):
    """Offsets `first` to `last`, inclusive, that were deleted from a partition before they were replicated."""

    partition: int
    first: int
    last: int


async def describe(client: Client, topic: str) -> TopicInfo:
    """Look up a topic without creating it. Raises `NotFoundError`."""
    found = await client.describe_topic(topic, configs="optional")
    configs = {entry.name: entry.value for entry in found.configs}
    return TopicInfo(topic, found.topic_id, len(found.partitions), configs)


async def _histories(client: Client, topic: TopicInfo) -> Histories:
    found = await client.describe_histories([TopicPartition(topic.name, each) for each in range(topic.partition_count)])
    return {topic_partition.partition: history for topic_partition, history in found.items()}


async def checked_topic(client: Client, store: JournalStore, topic: str, *, record: bool = False) -> TopicInfo | None:
    """Look up a topic and check the store against it. Return None if neither the log nor the store has the topic.

    Args:
        client: a client of the log.
        store: the store.
        topic: the topic's name.
        record: record the topic's id and epochs. Pass True before writing anything of a new epoch to the store.

    Raises:
        StoreMismatch: the store does not belong to this log.
    """
    positions = await StorePositions.read(store, topic)
    try:
        found = await describe(client, topic)
        histories = await _histories(client, found)
    except NotFoundError:
        if positions.pointer_ends:
            raise StoreMismatch(
                f"the store holds journals of topic {topic}, but the log has no such topic",
                hint="use the log that the store was filled from, or a new store",
            ) from None
        return None
    positions.check(histories)
    if record:
        await positions.record(store, histories)
    return replace(found, histories=histories)


async def accept_log(client: Client, store: JournalStore, topic: str, *, now_ms: int) -> list[LostOffsets]:
    """Bind the store to the topic as it is now, and move its pointers past records that the log has deleted.

    Raises:
        NotFoundError: the topic does not exist.
        StoreMismatch: the store holds records that the log has lost. Nothing is changed.
    """
    positions = await StorePositions.read(store, topic)
    histories = await _histories(client, await describe(client, topic))
    is_copy = positions.topic_id not in {None, histories[0].topic_id}  # a copy has its own id and epochs
    (replace(positions, topic_id=None, epochs={}) if is_copy else positions).check(histories)
    await positions.record(store, histories, is_copy=is_copy)
    lost = []
    for partition, history in sorted(histories.items()):
        stored = store.topic(topic).partition(partition)
        pointer, start = await stored.pointer(), max(history.start_offset, history.compacted_end)
        first = 0 if pointer is None else pointer.offset + 1
        if first < start:
            await (stored.create_pointer if pointer is None else stored.move_pointer)(start - 1, now_ms=now_ms)
            lost.append(LostOffsets(partition, first, start - 1))
    return lost


def store_ahead(topic_partition: TopicPartition, offset: int, end: int) -> StoreMismatch:
    """Build the error for a partition that ends at or before an offset that was already read from it."""
    return StoreMismatch(
        f"{topic_partition} was read up to offset {offset}, but its end offset is now {end}: the topic was recreated, "
        "restored from an older backup, or belongs to another log",
        hint="reopen the journals with the log that the store was filled from, or with a new store",
    )
