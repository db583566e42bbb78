"""A store's positions in one topic, and their check against the log.

A pointer or a snapshot has only an offset. The rest of its `ReadPosition` comes from the store's settings: the topic's
id, and the leader epochs of its partitions. Epochs change rarely, so they are recorded once, before anything that was
written under a new one reaches the store. A store without settings is checked by its offsets alone.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Self

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.concurrency.tasks import all_of
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.log.positions import (
    MISSING_PARTITION,
    ChangeKind,
    EpochStart,
    LogChange,
    PartitionHistory,
    ReadPosition,
    check_continuity,
)
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import IdentifiedStore, JournalStore, RisingSettings, SwappingSettings
from exactlog.journal.stores.event_journal_store_format import (
    APPLIED_END_SETTING,
    EPOCHS_SETTING,
    SNAPSHOT_ENDS_SETTING,
    TOPIC_ID_SETTING,
)
from exactlog.type_preparation import prepared

Histories = Mapping[int, PartitionHistory]
"""The histories of a topic's partitions, by number."""
_Epochs = dict[int, tuple[EpochStart, ...]]


class StorePositions(Struct, frozen=True):
    """A store's progress in one topic. Read it before the histories, so that it cannot appear to be ahead of them.

    Attributes:
        pointer_ends: the offset after each partition's pointer.
        snapshot_ends: the offset up to which each partition had been read for its newest snapshot.
        topic_id: the recorded id, or None.
        epochs: the recorded epochs of each partition.
        applied_ends: see `record_applied_end`.
    """

    topic: str
    pointer_ends: Mapping[int, int]
    snapshot_ends: Mapping[int, int] = {}
    topic_id: str | None = None
    epochs: Mapping[int, tuple[EpochStart, ...]] = {}
    applied_ends: Mapping[int, int] = {}

    @classmethod
    async def read(cls, store: JournalStore, topic: str, *, partition_count: int = 0) -> Self:
        """Read the offsets before the epochs, because writers store them in the opposite order.

        Without `partition_count`, only the partitions that have a pointer are searched for an applied end.
        """
        pointer_ends = {partition: pointer.offset + 1 for partition, pointer in (await store.pointers(topic)).items()}
        if not isinstance(store, IdentifiedStore):
            return cls(topic, pointer_ends)
        snapshot_ends = await _read_setting(store, SNAPSHOT_ENDS_SETTING.format(topic=topic), dict[int, int])
        partitions = sorted({*range(partition_count), *pointer_ends})
        ends = await all_of(_applied_end(store, TopicPartition(topic, partition)) for partition in partitions)
        epochs = await _read_setting(store, EPOCHS_SETTING.format(topic=topic), _Epochs)
        topic_id = await store.setting(TOPIC_ID_SETTING.format(topic=topic))
        return cls(topic, pointer_ends, snapshot_ends, topic_id, epochs, dict(zip(partitions, ends, strict=True)))

    @property
    def is_empty(self) -> bool:
        """Whether the store has nothing of the topic."""
        return not (self.pointer_ends or self.snapshot_ends or self.topic_id)

    def of(self, partition: int) -> ReadPosition:
        """Return the position up to which the store's content depends on a partition."""
        offset = max(ends.get(partition, 0) for ends in (self.pointer_ends, self.snapshot_ends, self.applied_ends))
        recorded = replace(MISSING_PARTITION, epochs=self.epochs.get(partition, ()))
        return ReadPosition(offset, self.topic_id, recorded.epoch_before(offset))

    def check(self, histories: Histories) -> None:
        """Raise `StoreMismatch` if the store holds records that this log does not have."""
        for partition in sorted({*histories, *self.pointer_ends, *self.snapshot_ends}):
            history = histories.get(partition, MISSING_PARTITION)
            if (change := check_continuity(self.of(partition), history)) is not None:
                raise mismatch(TopicPartition(self.topic, partition), change)

    async def record(self, store: JournalStore, histories: Histories, *, is_copy: bool = False) -> None:
        """Record the id and the epochs of a log that has passed `check`.

        Args:
            store: the store that these positions were read from.
            histories: the log's histories.
            is_copy: replace the recorded id and epochs, because the user has declared the log a copy.

        Raises:
            StoreMismatch: another process has just recorded another topic id.
        """
        if not isinstance(store, IdentifiedStore):
            return
        topic_id = next((history.topic_id for history in histories.values()), None)
        if topic_id is not None and topic_id != self.topic_id:
            recorded = await store.put_setting(TOPIC_ID_SETTING.format(topic=self.topic), topic_id, replace=is_copy)
            StorePositions(self.topic, {}, topic_id=recorded).check(histories)
        key = EPOCHS_SETTING.format(topic=self.topic)
        if is_copy:
            await store.put_setting(key, _encoded(self._with_epochs(histories, {})), replace=True)
        else:
            await _update_setting(store, key, _Epochs, partial(self._with_epochs, histories))

    def _with_epochs(self, histories: Histories, stored: _Epochs) -> _Epochs:
        """Add the log's epochs to the stored ones, unless another process has recorded later ones since `read`."""
        epochs = dict(stored)
        for partition, history in histories.items():
            if not history.epochs:
                continue
            recorded = stored[partition][-1].epoch if partition in stored else -1
            newest = history.epochs[-1].epoch
            is_unchanged = stored.get(partition) == self.epochs.get(partition)
            if newest > recorded or (newest < recorded and is_unchanged):
                epochs[partition] = history.epochs  # the earlier ones show how much a restored log shares
        return epochs


async def record_snapshot_end(store: JournalStore, topic_partition: TopicPartition, end: int) -> None:
    """Record that a snapshot reflects a partition up to an offset. Call `StorePositions.record` first."""
    topic, partition = topic_partition

    def raised(ends: dict[int, int]) -> dict[int, int]:
        return ends | {partition: end} if ends.get(partition, 0) < end else ends

    if isinstance(store, IdentifiedStore):
        await _update_setting(store, SNAPSHOT_ENDS_SETTING.format(topic=topic), dict[int, int], raised)


async def record_applied_end(store: JournalStore, topic_partition: TopicPartition, end: int) -> None:
    """Record that the store's rows may depend on a partition up to an offset. Call it before writing those rows.

    The pointer does not cover that. It is written after the rows, stays before a quarantined record, and can stop
    before the commit marker of a record that it has passed.
    """
    key = _applied_end_key(topic_partition)
    if isinstance(store, RisingSettings):
        await store.raise_setting(key, end)
    elif isinstance(store, IdentifiedStore) and await _applied_end(store, topic_partition) < end:
        await store.put_setting(key, str(end), replace=True)


def mismatch(topic_partition: TopicPartition, change: LogChange) -> StoreMismatch:
    """Build the error for a log that no longer has records that a store or a process has read."""
    hint = "reopen the journals with the log that the store was filled from, or with a new store"
    if change.kind is ChangeKind.RECREATED:
        hint += (
            "; if the topic is a copy with identical offsets, run "
            f"`exactlog journal accept-log {topic_partition.topic} --store URL --accept-loss`"
        )
    else:
        hint += f"; keep the snapshots with `exactlog journal copy-snapshots {topic_partition.topic} --from OLD -s NEW`"
    return StoreMismatch(f"{topic_partition} is not the log that was read: {change.reason}", hint=hint)


async def _applied_end(store: IdentifiedStore, topic_partition: TopicPartition) -> int:
    return await _read_setting(store, _applied_end_key(topic_partition), int, missing="0")


def _applied_end_key(topic_partition: TopicPartition) -> str:
    return APPLIED_END_SETTING.format(topic=topic_partition.topic, partition=topic_partition.partition)


async def _read_setting[Value](store: IdentifiedStore, key: str, kind: type[Value], *, missing: str = "{}") -> Value:
    return _decoded(key, await store.setting(key) or missing, kind)


async def _update_setting[Value](
    store: IdentifiedStore, key: str, kind: type[Value], change: Callable[[Value], Value]
) -> None:
    """Write until `change` leaves the stored value as it is. A write has no effect if another process was first."""
    while True:
        text = await store.setting(key)
        stored = _decoded(key, text or "{}", kind)
        if (changed := change(stored)) == stored:
            return
        if text is not None and isinstance(store, SwappingSettings):
            await store.swap_setting(key, old=text, new=_encoded(changed))
        else:
            await store.put_setting(key, _encoded(changed), replace=text is not None)


def _decoded[Value](key: str, text: str, kind: type[Value]) -> Value:
    try:
        return msgspec.json.decode(text, type=prepared(kind))
    except msgspec.DecodeError as error:
        raise DecodeError(f"the store's setting {key} is malformed: {error}", hint="use a new store") from error


def _encoded(value: object) -> str:
    return msgspec.json.encode(value).decode()
