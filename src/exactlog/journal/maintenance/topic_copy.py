"""`Journals.copy`: writes a topic's journals and snapshots into a new topic, on any broker."""

import logging
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.denials import warn_of_hidden_settings
from exactlog.client.ports import Client
from exactlog.client.replication import check_replication_factor
from exactlog.client.settings_copy import copy_own_settings
from exactlog.core.journal.copying import JournalCopy
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey, LogPosition
from exactlog.core.model.errors import ExactlogError, NotFoundError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.journal.log.closing import closing
from exactlog.journal.log.store_binding import TopicInfo, checked_topic
from exactlog.journal.log.topic_guard import NEVER_EXPIRE, create_topic
from exactlog.journal.maintenance.copy_remnants import record_source
from exactlog.journal.maintenance.copy_source import CopySource
from exactlog.journal.maintenance.snapshot_copy import belong_to_eventsourcing
from exactlog.journal.parts import Parts

_log = logging.getLogger(__name__)

_WRITE_BYTES: Final = 512 * 1024
_ADDED_BYTES_MAX: Final = 128
"""The stored id makes a record larger, so the target's limit is higher by this much."""


class CopiedTopic(Struct, frozen=True, kw_only=True):
    """The numbers of journals, records and snapshots that a copy has written."""

    journals: int
    records: int
    snapshots: int


async def copy_topic(old: Parts, source: str, new: Parts, target: str, partitions: int | None) -> CopiedTopic:
    """See `Journals.copy`."""
    found = await checked_topic(old.client, old.store, source)
    if found is None:
        raise NotFoundError(f"cannot copy topic {source}: it does not exist", hint="check the topic's name")
    reader = CopySource(old, found)
    await reader.prepare()
    async with new.brokers() as client:  # the shared one would remember a target that is deleted after a failure
        await _prepare_target(client, new, target, found, partitions or found.partition_count)
        try:
            records = await _write_actions(reader, client, target)
            await reader.check_unchanged()
            journals = {key: journal for key, journal in reader.journals.items() if journal.state is not None}
            snapshots = await _copy_snapshots(old, new, target, journals)
            await _copy_settings(old.client, source, client, target)
            if new is old:
                await record_source(new.store, source=source, target=target)
        except ExactlogError as error:
            _log.warning("the copy has failed (%s); delete the incomplete topic %s", error.code, target)
            raise
    if reader.has_other_records:
        _log.warning(
            "the copy lacks the records of topic %s that are not actions of event journals; copy a plain topic with "
            "`exactlog pipeline copy`",
            source,
        )
    return CopiedTopic(journals=len(journals), records=records, snapshots=snapshots)


async def _prepare_target(client: Client, new: Parts, name: str, source: TopicInfo, partitions: int) -> None:
    configs = {"message.timestamp.type": "CreateTime"}
    if limit := source.configs.get("max.message.bytes"):
        configs["max.message.bytes"] = str(min(int(limit) + _ADDED_BYTES_MAX, 2**31 - 1))
    existing = await checked_topic(client, new.store, name)
    if existing is None:
        replicas = check_replication_factor(new.settings.replication_factor)
        await create_topic(client, name, replication_factor=replicas, partition_count=partitions, configs=configs)
    elif existing.partition_count != partitions or any(each.end_offset for each in existing.histories.values()):
        raise JournalInputError(
            f"cannot copy into topic {name}: it exists, and is not an empty topic with {partitions} partitions",
            hint="choose a new name, or delete the topic if an interrupted copy has left it",
        )
    else:
        await client.alter_topic_configs(name, NEVER_EXPIRE | configs)


async def _copy_settings(old: Client, source: str, new: Client, target: str) -> None:
    """Copy the settings after the records, because some would replace or reject their old timestamps.

    Retention would delete those records before a store has replicated them, so it stays unlimited.
    """
    found = await old.describe_topic(source, configs="optional")
    if not found.configs:
        warn_of_hidden_settings(_log, source, f"copy the settings to topic {target}")
    rejected = await copy_own_settings(found, new, target, omitted={*NEVER_EXPIRE, "max.message.bytes"})
    for name, reason in rejected.items():
        _log.warning("topic %s lacks the setting %s of %s: %s", target, name, source, reason)
    for entry in found.configs:
        if entry.name.startswith("retention.") and not entry.is_default and entry.value != "-1":
            _log.warning(
                "topic %s keeps all records until you run `exactlog topic alter %s -c %s=%s`; first let the store and "
                "the projections catch up",
                target,
                target,
                entry.name,
                entry.value,
            )


async def _write_actions(reader: CopySource, client: Client, target: str) -> int:
    pending: list[NewRecord] = []
    pending_bytes = 0
    count = 0
    async with closing(reader.actions()) as actions:
        async for found in actions:
            record = encode_action(found.key, found.action, timestamp_ms=found.timestamp_ms)
            pending.append(record)
            pending_bytes += len(record.value or b"") + sum(len(value or b"") for _, value in record.headers)
            count += 1
            if pending_bytes >= _WRITE_BYTES:
                await client.produce(target, pending)
                pending = []
                pending_bytes = 0
    if pending:
        await client.produce(target, pending)
    return count


async def _copy_snapshots(old: Parts, new: Parts, target: str, journals: dict[JournalKey, JournalCopy]) -> int:
    await new.topics.prepare_write(target)
    ends: dict[TopicPartition, int] = {}
    uncovered = []
    count = 0
    for key, journal in journals.items():
        state = journal.state
        assert state is not None, "the journal exists"
        copied_key = JournalKey(target, key.id)
        row = await old.store.latest_snapshot(key, record_id=state.record_id, to_seq_nr=state.seq_nr)
        if state.delete_to and (row is None or row.seq_nr < state.delete_to):
            uncovered.append(key)
        while row is not None:
            topic_partition = await new.log.partition_of(copied_key)
            if topic_partition not in ends:
                ends[topic_partition] = await new.log.end(topic_partition)
                await new.topics.bind_store(topic_partition, ends[topic_partition])
            # At the end of the copy, the snapshot is after every purge of an earlier incarnation.
            position = LogPosition(topic_partition.partition, Offset(ends[topic_partition] - 1))
            await new.store.save_snapshot(copied_key, replace(row, record_id=journal.copied_id, place=position))
            count += 1
            row = await old.store.latest_snapshot(key, record_id=state.record_id, to_seq_nr=row.seq_nr - 1)
    if uncovered and not belong_to_eventsourcing(journals):
        _log.warning(
            "%d journal(s), such as %s, have deleted events that no snapshot covers; if they are entities, copy again "
            "with the store that has their snapshots",
            len(uncovered),
            uncovered[0],
        )
    return count
