"""Checks that a store and a log belong together.

A store's pointers are offsets in one particular topic. Against a topic that was recreated, or a log that was restored
from an older backup, the same offsets name other records, and readers and replicators would skip those records as
already replicated. `store_positions` has the check; this module runs it against a broker.
"""

from collections.abc import Iterable
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.denials import Visibility
from exactlog.client.ports import Client
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.store_positions import Histories, StorePositions
from exactlog.journal.store_ports import JournalStore


class TopicInfo(Struct, frozen=True):
    """A topic's identity and configuration. `topic_id` is None on brokers without topic ids.

    `histories` is set only by `checked_topic`.
    """

    name: str
    topic_id: UUID | None
    partition_count: int
    configs: dict[str, str | None]
    histories: Histories = {}


class IgnoredEvents(Struct, frozen=True):
    """Events `first` to `last` of a journal. The log has them, but their appends expected events that are lost."""

    key_id: str
    first: int
    last: int

    def __str__(self) -> str:
        return f"events {self.first} to {self.last} of journal {self.key_id}"


class LostOffsets(Struct, frozen=True):
    """Offsets `first` to `last`, inclusive, that were deleted from a partition before they were replicated.

    `ignored` lists the later events of that partition that are lost with them.
    """

    partition: int
    first: int
    last: int
    ignored: tuple[IgnoredEvents, ...] = ()


async def describe(client: Client, topic: str) -> TopicInfo:
    """Look up a topic without creating it. Raises `NotFoundError`."""
    found = await client.describe_topic(topic, configs="optional")
    configs = {entry.name: entry.value for entry in found.configs}
    return TopicInfo(topic, found.topic_id, len(found.partitions), configs)


async def histories_of(client: Client, topic: TopicInfo) -> Histories:
    """Return the histories of all partitions of a topic."""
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
    is_replicated = bool(await store.pointers(topic))  # first, because the topic may be created meanwhile
    try:
        found = await describe(client, topic)
        positions = await StorePositions.read(store, topic, partition_count=found.partition_count)
        histories = await histories_of(client, found)
    except NotFoundError:
        if is_replicated:
            raise StoreMismatch(
                f"the store holds journals of topic {topic}, but the log has no such topic",
                hint="use the log that the store was filled from, or a new store; if the topic was deleted on purpose, "
                f"run `exactlog journal retire {topic} --store URL`",
            ) from None
        return None
    positions.check(histories)
    if record:
        await positions.record(store, histories)
    return replace(found, histories=histories)


async def visibility_of(client: Client, store: JournalStore, topics: Iterable[str]) -> dict[str, Visibility]:
    """Return whether each of these topics of the store, which a listing has omitted, is hidden or deleted."""
    topic_ids = {topic: (await StorePositions.read(store, topic)).topic_id for topic in sorted(topics)}
    return await client.find_visibility(topic_ids)


def store_ahead(topic_partition: TopicPartition, offset: int, end: int) -> StoreMismatch:
    """Build the error for a partition that ends at or before an offset that was already read from it."""
    return StoreMismatch(
        f"{topic_partition} was read up to offset {offset}, but its end offset is now {end}: the topic was recreated, "
        "restored from an older backup, or belongs to another log",
        hint="reopen the journals with the log that the store was filled from, or with a new store",
    )
