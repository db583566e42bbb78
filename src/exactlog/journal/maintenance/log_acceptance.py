"""Lets a store continue with a log that has deleted unreplicated records, or that is a copy of its own log."""

import logging

from msgspec.structs import replace

from exactlog.client.ports import LATEST, Client, IsolationLevel
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.errors import StoreMismatch
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.store_binding import IgnoredEvents, LostOffsets, describe, histories_of
from exactlog.journal.log.store_positions import Histories, StorePositions
from exactlog.journal.log.trim_watch import wait_for_leases
from exactlog.journal.maintenance.erasure import NOTIFICATIONS_ID
from exactlog.journal.scans.subscription_states import committed_actions
from exactlog.journal.store_ports import JournalStore

_log = logging.getLogger(__name__)


async def accept_log(
    client: Client, store: JournalStore, topic: str, *, now_ms: int, is_dry_run: bool = False, allow_gaps: bool = False
) -> list[LostOffsets]:
    """Bind the store to the topic as it is now, and move its pointers past records that the log has deleted.

    Raises:
        NotFoundError: the topic does not exist.
        StoreMismatch: the store holds records that the log has lost, or the topic is not a copy. Nothing is changed.
        UnsupportedError: an `eventsourcing` application has lost records, and `allow_gaps` is not set.
    """
    found = await describe(client, topic)
    positions = await StorePositions.read(store, topic, partition_count=found.partition_count)
    histories = await histories_of(client, found)
    is_copy = positions.topic_id not in {None, histories[0].topic_id}  # a copy has its own id and epochs
    (replace(positions, topic_id=None, epochs={}) if is_copy else positions).check(histories)
    has_loss = any(positions.pointer_ends.get(number, 0) < each.intact_from for number, each in histories.items())
    if has_loss and not is_dry_run:
        await _check_loss(client, store, positions, histories, allow_gaps=allow_gaps)
        await wait_for_leases()
    heads = await stored_heads(store, topic) if is_copy or has_loss else {}
    lost: list[LostOffsets] = []
    remaining: dict[JournalKey, JournalState | None] = {}
    for partition, history in sorted(histories.items()):
        topic_partition, first = TopicPartition(topic, partition), positions.pointer_ends.get(partition, 0)
        start = history.intact_start
        own = {key: head for key, head in heads.items() if head.place.partition == partition}
        if is_copy:
            await _check_copy(client, store, topic_partition, own, start=start, pointer_end=first)
        if first < start:
            ignored, states = await _continue_at(client, store, topic_partition, start)
            lost.append(LostOffsets(partition, first, start - 1, ignored))
            if first < history.intact_from:  # otherwise the journals still work, and may get newer snapshots
                remaining |= {key: states.get(key, head.state) for key, head in own.items()}
    if is_dry_run:
        return lost
    await positions.record(store, histories, is_copy=is_copy)
    for key, state in remaining.items():  # before the pointers, so that a repeated call completes it
        await _delete_later_snapshots(store, key, state)
    for one in lost:
        stored = store.topic(topic).partition(one.partition)
        has_pointer = await stored.pointer() is not None
        await (stored.move_pointer if has_pointer else stored.create_pointer)(one.last, now_ms=now_ms)
        for events in one.ignored:
            _log.warning("topic %s: %s are ignored, because they follow lost events", topic, events)
    return lost


async def _check_loss(
    client: Client, store: JournalStore, positions: StorePositions, histories: Histories, *, allow_gaps: bool
) -> None:
    key = JournalKey(positions.topic, NOTIFICATIONS_ID)
    if not allow_gaps and (await store.head(key) is not None or await _is_in_tail(client, key, positions, histories)):
        raise UnsupportedError(
            f"cannot give up records of topic {key.topic}, which belongs to an eventsourcing application: its "
            "aggregates could lack versions or keep snapshots of lost ones, and followers would skip the notification "
            "ids that are assigned again; nothing was changed",
            hint="use a store that has the records, or restore a backup into a new directory; to salvage the remaining "
            "events, stop the application and its followers, and pass allow_gaps=True (--accept-loss gaps)",
        )
    if not positions.pointer_ends:
        _log.warning("this store has no records of topic %s; check its URL if it should have some", key.topic)


async def _is_in_tail(client: Client, key: JournalKey, positions: StorePositions, histories: Histories) -> bool:
    """Return whether the remaining unreplicated records have an action of a journal."""
    partition = partition_of_key(key.id.encode(), partition_count=len(histories))
    topic_partition = TopicPartition(key.topic, partition)
    start = max(histories[partition].start_offset, positions.pointer_ends.get(partition, 0))
    end = await _stable_end(client, topic_partition)
    return key in {record.key async for record in committed_actions(client, topic_partition, start, end)}


async def _stable_end(client: Client, topic_partition: TopicPartition) -> int:
    listed = await client.list_offsets({topic_partition: LATEST}, isolation=IsolationLevel.READ_COMMITTED)
    return listed[topic_partition].offset or 0


async def stored_heads(store: JournalStore, topic: str) -> dict[JournalKey, HeadRow]:
    """Return the head rows of all journals of a topic."""
    keys = [JournalKey(topic, key_id) async for key_id in store.ids(topic)]
    return {key: head for key in keys if (head := await store.head(key)) is not None}


async def _check_copy(
    client: Client,
    store: JournalStore,
    topic_partition: TopicPartition,
    heads: dict[JournalKey, HeadRow],
    *,
    start: int,
    pointer_end: int,
) -> None:
    """Raise `StoreMismatch` unless the partition's remaining records are the ones that the store was filled from."""
    unconfirmed = {key for key, head in heads.items() if head.offset >= start}
    others: dict[JournalKey, JournalState | None] = {}  # journals that the store lacks, so they must end up purged
    end = max([pointer_end, *(head.offset + 1 for head in heads.values())])
    async for record in committed_actions(client, topic_partition, start, end):
        key, head = record.key, heads.get(record.key)
        if head is None:
            if start == 0 and record.offset < pointer_end:
                others[key] = apply_action(others.get(key), record)
        elif record.offset > head.offset:
            if record.offset < pointer_end and apply_action(head.state, record) != head.state:
                raise _not_a_copy(topic_partition, key)
        elif not await _matches_rows(store, head, record):
            raise _not_a_copy(topic_partition, key)
        elif record.offset == head.offset:
            unconfirmed.discard(key)
    if differing := [*unconfirmed, *(key for key, state in others.items() if state is not None)]:
        raise _not_a_copy(topic_partition, differing[0])


async def _matches_rows(store: JournalStore, head: HeadRow, record: ActionRecord) -> bool:
    """Return False if the store has other events from this offset. It has none if they are ignored or deleted."""
    if not isinstance(record.action, Append):
        return True
    numbers = record.action.range
    if record.offset == head.offset and numbers.last > head.seq_nr:
        return False
    logged = {row.seq_nr: row.event for row in rows_of(record)}
    rows = [row async for row in store.rows(record.key, head, numbers) if row.seq_nr > record.action.erased_to]
    return all(logged.get(row.seq_nr) == row.event for row in rows if row.place.offset == record.offset)


def _not_a_copy(topic_partition: TopicPartition, key: JournalKey) -> StoreMismatch:
    return StoreMismatch(
        f"{topic_partition} is not a copy of the log that the store was filled from: they differ in journal {key.id}",
        hint="use the original log, or a new store",
    )


async def _delete_later_snapshots(store: JournalStore, key: JournalKey, state: JournalState | None) -> None:
    """Delete the snapshots of lost events, because other events will get their numbers."""
    if state is None:
        return
    row = await store.latest_snapshot(key, record_id=state.record_id)
    if row is not None and row.seq_nr > state.seq_nr:
        _log.warning("journal %s: deleting the snapshots after event %d, which include lost events", key, state.seq_nr)
        await store.delete_snapshots(key, from_seq_nr=state.seq_nr + 1, to_seq_nr=row.seq_nr)


async def _continue_at(
    client: Client, store: JournalStore, topic_partition: TopicPartition, start: int
) -> tuple[tuple[IgnoredEvents, ...], dict[JournalKey, JournalState | None]]:
    """Fold the actions from `start` on into the store's states. Return the events without effect, and the states."""
    ignored: dict[str, IgnoredEvents] = {}
    states: dict[JournalKey, tuple[int, JournalState | None]] = {}  # each after the actions up to an offset
    async for record in committed_actions(client, topic_partition, start, await _stable_end(client, topic_partition)):
        key, action = record.key, record.action
        if key not in states:
            head = await store.head(key)
            states[key] = (-1, None) if head is None else (head.offset, head.state)
        offset, state = states[key]
        if record.offset <= offset:
            continue
        states[key] = record.offset, apply_action(state, record)
        if isinstance(action, Append) and not action.expect.holds(state) and not _had_lost_a_race(action, state):
            first, last = action.range.first, action.range.last
            before = ignored.get(key.id, IgnoredEvents(key.id, first, last))
            ignored[key.id] = IgnoredEvents(key.id, min(before.first, first), max(before.last, last))
    return tuple(ignored.values()), {key: state for key, (_, state) in states.items()}


def _had_lost_a_race(append: Append, state: JournalState | None) -> bool:
    """Return whether an append expected an earlier event of the same incarnation, so that it never had any effect."""
    expect = append.expect
    if state is None or expect.seq_nr is None:
        return False
    return expect.seq_nr < state.seq_nr and expect.record_id in {None, state.record_id}
