"""Erases the journals that an expiry has purged with `erase` set.

A purged journal is no longer due, so a later run could not find it in the store. The purges in the log are therefore
the list of work, and a setting of the store holds the offset up to which it is done.
"""

from functools import partial

from exactlog.core.journal.actions import ActionRecord, Purge
from exactlog.core.journal.read_plan import head_lost
from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.maintenance.erasure import (
    check_broker_erases,
    check_topic_is_erasable,
    delete_from_store,
    erase_from_log,
    scrub_store,
)
from exactlog.journal.parts import Parts
from exactlog.journal.scans.retained_actions import RetainedJournal
from exactlog.journal.scans.subscription_states import committed_actions
from exactlog.journal.store_ports import IdentifiedStore


async def erasable_partitions(parts: Parts, topic: str, *, allow_remnants: bool) -> list[TopicPartition]:
    """Return a topic's partitions. Raise the errors of `Journal.erase` now, before any journal is purged."""
    if not await parts.topics.exists(topic):
        return []
    what = f"the expired journals of topic {topic}"
    await check_topic_is_erasable(parts, topic, what=what, allow_remnants=allow_remnants)
    await check_broker_erases(parts.client, TopicPartition(topic, 0), what=what, allow_remnants=allow_remnants)
    return [
        TopicPartition(topic, number) for number in range(await parts.client.partition_count(topic, may_create=False))
    ]


async def erase_expired(parts: Parts, topic_partition: TopicPartition) -> None:
    """Complete the erasures that this run or an interrupted one has written to a partition."""
    store = parts.store
    setting = f"exactlog-expiry-erased:{topic_partition.topic}:{topic_partition.partition}"
    done = int(await store.setting(setting) or 0) if isinstance(store, IdentifiedStore) else 0
    end = await parts.log.end(topic_partition)
    if done >= end:
        return
    purges = await parts.views.despite_trims(topic_partition, partial(_due_purges, parts, topic_partition, done, end))
    if purges:
        await erase_from_log(parts, topic_partition, purges)
        await delete_from_store(parts, topic_partition, purges)
        await scrub_store(parts)
    if isinstance(store, IdentifiedStore):
        await parts.topics.bind_store(topic_partition, end)
        await store.put_setting(setting, str(end), replace=True)


async def _due_purges(parts: Parts, topic_partition: TopicPartition, done: int, end: int) -> list[ActionRecord]:
    history = (await parts.client.describe_histories([topic_partition]))[topic_partition]
    start = max(done, history.start_offset)
    try:
        async with (
            parts.topics.ids.connect() as client,  # its own, because an open transaction blocks its fetches
            closing(committed_actions(client, topic_partition, start, end)) as actions,
        ):
            return [record async for record in actions if await _is_due(parts, record)]
    except OffsetOutOfRangeError as error:
        raise head_lost(topic_partition, start, error.oldest) from error


async def _is_due(parts: Parts, record: ActionRecord) -> bool:
    """Return whether an action is an expiry's erasure before which the journal has no live event.

    An append may have made the purge fail, and the broker does not evaluate expectations.
    """
    action = record.action
    if not isinstance(action, Purge) or not action.erase or action.expect.seq_nr is None:
        return False
    return (await RetainedJournal.load(parts, record)).live_from > record.offset
