"""Copies snapshots into the store that replaces one which is ahead of a restored log.

Events come back from the log, but snapshots exist only in the old store. One is still true if all its events are among
the records that the restored log shares with the lost one. When it was taken does not matter.
"""

from collections.abc import AsyncIterator

from msgspec.structs import replace

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import Delete
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey, LogPosition
from exactlog.core.journal.read_plan import head_lost
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.state import JournalState
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.parts import Parts
from exactlog.journal.snapshots import remove_if_overtaken
from exactlog.journal.store_binding import describe, histories_of
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.store_positions import StorePositions
from exactlog.journal.subscription_states import committed_actions


async def copy_snapshots(parts: Parts, topic: str, source: JournalStore) -> int:
    """See `Journals.copy_snapshots`."""
    found = await describe(parts.client, topic)
    await parts.views.topics.verify(topic)
    positions = await StorePositions.read(source, topic, partition_count=found.partition_count)
    shared_ends = {
        TopicPartition(topic, number): _shared_end(TopicPartition(topic, number), positions.of(number), history)
        for number, history in (await histories_of(parts.client, found)).items()
    }
    count = 0
    for topic_partition, end in shared_ends.items():
        await parts.views.topics.bind_store(topic_partition, end)
        async for key, row, deleted_to in _true_snapshots(parts, source, topic_partition, end):
            own = await parts.store.latest_snapshot(key, record_id=row.record_id, to_seq_nr=row.seq_nr)
            if own is None or own.seq_nr != row.seq_nr:
                # A purge deletes only the snapshots before its offset, and the lost offsets are assigned again.
                position = LogPosition(topic_partition.partition, Offset(min(row.place.offset, end - 1)))
                await parts.store.save_snapshot(key, replace(row, place=position))
                await remove_if_overtaken(parts, key, row, deleted_to=deleted_to)
                count += 1
    return count


def _shared_end(topic_partition: TopicPartition, position: ReadPosition, history: PartitionHistory) -> int:
    """Return the offset below which the log has the same records as the one that was read up to `position`."""
    if position.topic_id != history.topic_id or (position.offset and position.epoch is None):
        raise StoreMismatch(
            f"cannot copy snapshots: the source store has no record that it was filled from {topic_partition} of this "
            "log",
            hint="check the source's URL; the snapshots of a topic that was deleted and recreated cannot be kept",
        )
    if history.intact_from:
        raise head_lost(topic_partition, 0, history.intact_from)
    change = check_continuity(position, history)
    return position.offset if change is None else change.resume.offset


async def _true_snapshots(
    parts: Parts, source: JournalStore, topic_partition: TopicPartition, shared_end: int
) -> AsyncIterator[tuple[JournalKey, SnapshotRow, int]]:
    """Yield the snapshots of shared events that are neither purged nor erased, each with its journal's `delete_to`."""
    states: dict[JournalKey, JournalState | None] = {}
    shared: dict[JournalKey, tuple[int, int]] = {}  # the lowest and highest number that a snapshot may have
    end = await parts.log.stable_end(topic_partition)
    async for record in committed_actions(parts.client, topic_partition, 0, end):
        key, action = record.key, record.action
        state = states[key] = apply_action(states.get(key), record)
        first, last = shared.pop(key, (SEQ_NR_MIN, 0))
        if state is not None:
            if isinstance(action, Delete) and action.erase and action.expect.record_id == state.record_id:
                first = max(first, action.to)
            shared[key] = first, state.seq_nr if record.offset < shared_end else last
    for key, (first, last) in shared.items():
        state, to_seq_nr = states[key], last
        assert state is not None, "a purge removes the key"
        while to_seq_nr >= first:
            row = await source.latest_snapshot(key, record_id=state.record_id, to_seq_nr=to_seq_nr)
            if row is None or row.seq_nr < first:
                break
            yield key, row, state.delete_to
            to_seq_nr = row.seq_nr - 1
