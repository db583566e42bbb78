"""Checks that a store and a log belong together.

A store's pointers are offsets in one particular topic. Against a topic that was recreated, or a log that was restored
from an older backup, the same offsets name other records, and readers and replicators would skip those records as
already replicated. Two checks prevent that: the store records the id of each topic that it is filled from, and no
pointer may be at or past the end of its partition.
"""

from uuid import UUID

from msgspec import Struct

from exactlog.client.ports import EARLIEST, LATEST, Client
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import IdentifiedStore, JournalStore
from exactlog.journal.stores.event_journal_store_format import TOPIC_ID_SETTING


class TopicInfo(Struct, frozen=True):
    """A topic's identity and configuration. `topic_id` is None on brokers without topic ids."""

    name: str
    topic_id: UUID | None
    partition_count: int
    configs: dict[str, str | None]


class LostOffsets(Struct, frozen=True):
    """Offsets `first` to `last`, inclusive, that were deleted from a partition before they were replicated."""

    partition: int
    first: int
    last: int


async def describe(client: Client, topic: str) -> TopicInfo:
    """Look up a topic without creating it. Raises `NotFoundError`."""
    try:
        found = await client.describe_topic(topic)
    except KafkaError as error:
        if error.error_code is not ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise
        for listed in await client.list_topics():  # the ACLs may allow Describe but not DescribeConfigs
            if listed.name == topic:
                return TopicInfo(topic, listed.topic_id, listed.partition_count, {})
        raise
    configs = {entry.name: entry.value for entry in found.configs}
    return TopicInfo(topic, found.topic_id, len(found.partitions), configs)


async def check_topic_id(store: object, topic: str, topic_id: UUID | str | None, *, record: bool) -> None:
    """Compare a topic's id with the one that the store has recorded.

    Args:
        store: any store. One that is not an `IdentifiedStore` is not checked.
        topic: the topic's name.
        topic_id: its id now, or None if the broker has no topic ids.
        record: record the id if the store has none yet. Pass True before writing anything of this topic to the store.

    Raises:
        StoreMismatch: the store was filled from another topic of this name.
    """
    if topic_id is None or not isinstance(store, IdentifiedStore):
        return
    key = TOPIC_ID_SETTING.format(topic=topic)
    recorded = await store.setting(key)
    if recorded is None and record:
        recorded = await store.put_setting(key, str(topic_id))
    if recorded not in {None, str(topic_id)}:
        raise StoreMismatch(
            f"the store was filled from topic {topic} with id {recorded}, but in this log the topic has id {topic_id}",
            hint="use the original log, or a new store; if the topic is a copy with identical offsets, run "
            f"`exactlog journal accept-log {topic} --store URL --yes`",
        )


async def check_pointers(client: Client, store: JournalStore, topic: TopicInfo) -> None:
    """Raise `StoreMismatch` if the store has replicated offsets that the topic does not have."""
    # Pointers are read before end offsets, so a running replicator cannot make a pointer appear to be past the end.
    pointers = await store.pointers(topic.name)
    existing = [TopicPartition(topic.name, partition) for partition in pointers if partition < topic.partition_count]
    listed = await client.list_offsets(dict.fromkeys(existing, LATEST)) if existing else {}
    ends = {topic_partition.partition: found.offset or 0 for topic_partition, found in listed.items()}
    for partition, pointer in sorted(pointers.items()):
        if pointer.offset >= ends.get(partition, 0):
            raise store_ahead(TopicPartition(topic.name, partition), pointer.offset, ends.get(partition, 0))


async def checked_topic(client: Client, store: JournalStore, topic: str, *, record: bool = False) -> TopicInfo | None:
    """Look up a topic and run both checks. Return None if neither the log nor the store has the topic.

    Raises:
        StoreMismatch: the store does not belong to this log.
    """
    has_pointers = bool(await store.pointers(topic))  # read first: the topic may be created and replicated meanwhile
    try:
        found = await describe(client, topic)
    except NotFoundError:
        if has_pointers:
            raise StoreMismatch(
                f"the store holds journals of topic {topic}, but the log has no such topic",
                hint="use the log that the store was filled from, or a new store",
            ) from None
        return None
    await check_topic_id(store, topic, found.topic_id, record=False)
    if has_pointers:
        await check_pointers(client, store, found)
    if record:
        await check_topic_id(store, topic, found.topic_id, record=True)
    return found


async def accept_log(client: Client, store: JournalStore, topic: str, *, now_ms: int) -> list[LostOffsets]:
    """Bind the store to the topic as it is now, and move its pointers past records that the log has deleted.

    Raises:
        NotFoundError: the topic does not exist.
        StoreMismatch: a pointer is past the end of its partition. Nothing is changed.
    """
    found = await describe(client, topic)
    await check_pointers(client, store, found)
    if found.topic_id is not None and isinstance(store, IdentifiedStore):
        await store.put_setting(TOPIC_ID_SETTING.format(topic=topic), str(found.topic_id), replace=True)
    partitions = [TopicPartition(topic, partition) for partition in range(found.partition_count)]
    starts = await client.list_offsets(dict.fromkeys(partitions, EARLIEST))
    lost = []
    for topic_partition in partitions:
        stored = store.topic(topic).partition(topic_partition.partition)
        pointer, start = await stored.pointer(), starts[topic_partition].offset or 0
        first = 0 if pointer is None else pointer.offset + 1
        if first < start:
            await (stored.create_pointer if pointer is None else stored.move_pointer)(start - 1, now_ms=now_ms)
            lost.append(LostOffsets(topic_partition.partition, first, start - 1))
    return lost


def store_ahead(topic_partition: TopicPartition, offset: int, end: int) -> StoreMismatch:
    """Build the error for a partition that ends at or before an offset that was already read from it."""
    return StoreMismatch(
        f"{topic_partition} was read up to offset {offset}, but its end offset is now {end}: the topic was recreated, "
        "restored from an older backup, or belongs to another log",
        hint="reopen the journals with the log that the store was filled from, or with a new store",
    )
