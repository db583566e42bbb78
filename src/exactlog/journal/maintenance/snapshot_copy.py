"""Copies snapshots into the store that replaces one which is ahead of a restored log.

Events come back from the log, but snapshots exist only in the old store. One is still true if all its events are among
the records that the restored log shares with the lost one. When it was taken does not matter.
"""

import logging
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import Delete
from exactlog.core.journal.errors import HeadLost, StoreMismatch
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey, LogPosition
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.core.log.positions import PartitionHistory, check_continuity, shared_end
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.entities.snapshot_checks import remove_if_overtaken
from exactlog.journal.log.store_binding import describe, histories_of
from exactlog.journal.log.store_positions import StorePositions
from exactlog.journal.maintenance.erasure import NOTIFICATIONS_ID
from exactlog.journal.maintenance.log_acceptance import stored_heads
from exactlog.journal.parts import Parts
from exactlog.journal.scans.subscription_states import committed_actions
from exactlog.journal.store_ports import JournalStore

_log = logging.getLogger(__name__)


class _Plan(NamedTuple):
    """The rule that identifies the shared events of one partition.

    Attributes:
        shared_end: the offset below which the log has the records that the source was filled from.
        start: the first offset to read. It is 0 unless the log has deleted records.
        heads: the target store's journals, which stand for the records before `start`.
    """

    topic_partition: TopicPartition
    shared_end: int
    start: int
    heads: Mapping[JournalKey, HeadRow]


class _Shared(NamedTuple):
    """A journal now. Its snapshots from number `first` to `last` have only shared events, and are not erased."""

    key: JournalKey
    state: JournalState
    first: int
    last: int


async def copy_snapshots(parts: Parts, topic: str, source: JournalStore) -> int:
    """See `Journals.copy_snapshots`."""
    found = await describe(parts.client, topic)
    await parts.topics.verify(topic)
    positions = await StorePositions.read(source, topic, partition_count=found.partition_count)
    plans = [
        await _plan(parts, positions, TopicPartition(topic, number), history)
        for number, history in (await histories_of(parts.client, found)).items()
    ]
    count, keys, uncovered = 0, [], []
    for plan in plans:
        await parts.topics.bind_store(plan.topic_partition, plan.shared_end)
        for shared in await _shared_journals(parts, plan):
            keys.append(shared.key)
            count += await _copy(parts, source, plan, shared)
            if await _is_uncovered(parts.store, shared.key, shared.state):
                uncovered.append(shared.key)
    if uncovered and not belong_to_eventsourcing(keys):
        _log.warning(
            "%d journal(s), such as %s, have deleted events that no snapshot covers; if they are entities, also copy "
            "the snapshots from a backup of the store",
            len(uncovered),
            uncovered[0],
        )
    return count


def belong_to_eventsourcing(keys: Iterable[JournalKey]) -> bool:
    """Return whether a topic's journals are those of an `eventsourcing` application, which needs no store's snapshots.

    Its journals start above number 1, which looks like a delete, and it keeps its own snapshots as events.
    """
    return any(key.id == NOTIFICATIONS_ID or key.id.startswith("$tracking/") for key in keys)


async def _plan(
    parts: Parts, positions: StorePositions, topic_partition: TopicPartition, history: PartitionHistory
) -> _Plan:
    position = positions.of(topic_partition.partition)
    if position.topic_id != history.topic_id or (position.offset and position.epoch is None):
        raise StoreMismatch(
            f"cannot copy snapshots: the source store has no record that it was filled from {topic_partition} of this "
            "log",
            hint="check the source's URL; the snapshots of a topic that was deleted and recreated cannot be kept",
        )
    end = position.offset
    if check_continuity(position, history) is not None:
        shared = shared_end(positions.epochs.get(topic_partition.partition, ()), history)
        if shared is None:
            raise StoreMismatch(
                f"cannot copy snapshots: it is unknown which records of {topic_partition} the source store shares with "
                "this log",
                hint="use a backup of the store from before the cut",
            )
        end = min(end, shared)
    if not history.intact_from:
        return _Plan(topic_partition, end, 0, {})
    pointer = await parts.store.pointer(topic_partition)  # before the heads, so that they are at least as new
    start = 0 if pointer is None else pointer.offset + 1
    if start < history.intact_from:
        raise HeadLost(
            f"cannot copy snapshots: offsets {start} to {history.intact_from - 1} of {topic_partition} were deleted, "
            "and the target store does not have them",
            hint="copy into a backup of the store from before the cut",
        )
    heads = await stored_heads(parts.store, topic_partition.topic)
    heads = {key: head for key, head in heads.items() if head.place.partition == topic_partition.partition}
    if end < position.offset and (changed := [key for key, head in heads.items() if head.offset >= end]):
        raise StoreMismatch(
            f"cannot copy snapshots: journal {changed[0]} has changed since the restore, and {topic_partition} has "
            "deleted the records that show its earlier state",
            hint="copy into a backup of the store from before the cut, before a replicator runs on it",
        )
    return _Plan(topic_partition, end, start, heads)


async def _shared_journals(parts: Parts, plan: _Plan) -> list[_Shared]:
    states: dict[JournalKey, JournalState | None] = {key: head.state for key, head in plan.heads.items()}
    # A head does not say whether its delete was an erasure.
    shared = {key: (max(SEQ_NR_MIN, head.state.delete_to), head.seq_nr) for key, head in plan.heads.items()}
    end = await parts.log.stable_end(plan.topic_partition)
    async for record in committed_actions(parts.client, plan.topic_partition, plan.start, end):
        key, action = record.key, record.action
        if key in plan.heads and record.offset <= plan.heads[key].offset:
            continue
        state = states[key] = apply_action(states.get(key), record)
        first, last = shared.pop(key, (SEQ_NR_MIN, 0))
        if state is not None:
            if isinstance(action, Delete) and action.erase and action.expect.record_id == state.record_id:
                first = max(first, action.to)
            shared[key] = first, state.seq_nr if record.offset < plan.shared_end else last
    return [
        _Shared(key, state, first, last) for key, (first, last) in shared.items() if (state := states[key]) is not None
    ]


async def _copy(parts: Parts, source: JournalStore, plan: _Plan, shared: _Shared) -> int:
    """Copy the true snapshots of one journal that the store lacks, and return their number."""
    key, state, first, to_seq_nr = shared
    count = 0
    while to_seq_nr >= first:
        row = await source.latest_snapshot(key, record_id=state.record_id, to_seq_nr=to_seq_nr)
        if row is None or row.seq_nr < first:
            break
        own = await parts.store.latest_snapshot(key, record_id=row.record_id, to_seq_nr=row.seq_nr)
        if own is None or own.seq_nr != row.seq_nr:
            # A purge deletes only the snapshots before its offset, and the lost offsets are assigned again.
            position = LogPosition(plan.topic_partition.partition, Offset(min(row.place.offset, plan.shared_end - 1)))
            await parts.store.save_snapshot(key, replace(row, place=position))
            await remove_if_overtaken(parts, key, row, deleted_to=state.delete_to)
            count += 1
        to_seq_nr = row.seq_nr - 1
    return count


async def _is_uncovered(store: JournalStore, key: JournalKey, state: JournalState) -> bool:
    if not state.delete_to:
        return False
    newest = await store.latest_snapshot(key, record_id=state.record_id)
    return newest is None or newest.seq_nr < state.delete_to
