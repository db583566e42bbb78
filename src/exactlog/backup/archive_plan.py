"""Decides which range of a topic an archive holds, and rejects the topics and locations that it cannot use."""

import secrets
import time
from collections.abc import Callable, Mapping
from typing import Final

from exactlog.backup.errors import BackupConflictError
from exactlog.backup.object_store import ObjectStore
from exactlog.client.ports import LATEST, Client, IsolationLevel, TopicDescription
from exactlog.core.backup.backup_format import LABEL_NAME, ArchivedRange, ArchivePlan, decode_archive_label
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.errors import LogChangedError, UnsupportedError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.core.topic_kinds import SAMPLED_RECORDS, kind_among, rejection_hint

NEW_LOCATION: Final = "Give each archive a new or empty directory or prefix."
_KEEP_A_BACKUP: Final = "Only a backup of the whole broker can keep a copy of it."


def read_plan(store: ObjectStore) -> ArchivePlan | None:
    """Return the plan of the archive at a location, or None if the location is empty.

    Raises:
        BackupConflictError: it holds a backup or other files.
    """
    if store.is_empty():
        return None
    label = store.read_confirmed(LABEL_NAME)
    if label is None or (plan := decode_archive_label(label)) is None:
        found = "other files" if label is None else "a backup"
        raise BackupConflictError(f"cannot write an archive to {store.url}, which holds {found}", hint=NEW_LOCATION)
    return plan


async def new_plan(
    client: Client, topic: TopicDescription, ends: Mapping[TopicPartition, Offset], say: Callable[[str], None]
) -> ArchivePlan:
    """Plan an archive from the start of each partition to these ends. The other partitions get an empty range.

    Raises:
        UnsupportedError: such a topic cannot be archived.
    """
    names = [TopicPartition(topic.name, each.partition) for each in topic.partitions]
    stable = await client.list_offsets(dict.fromkeys(names, LATEST), isolation=IsolationLevel.READ_COMMITTED)
    histories = await client.describe_histories(names)
    ranges = []
    for name in names:
        history, wanted = histories[name], ends.get(name, 0)
        end = max(history.start_offset, min(wanted, stable[name].offset or 0))
        if end < wanted:
            say(f"the archive of {name} ends at offset {end}, because a transaction is open there")
        ranges.append(ArchivedRange(name.partition, history.start_offset, end, history.epoch_before(end)))
    if topic.topic_id is None:
        raise UnsupportedError(f"cannot archive topic {topic.name}, because the broker reports no topic ids")
    plan = ArchivePlan(
        topic=topic.name,
        topic_id=topic.topic_id,
        writer=secrets.token_hex(8),
        time_ms=time.time_ns() // 1_000_000,
        ranges=tuple(ranges),
    )
    await _require_plain_topic(client, topic, plan)
    return plan


async def check_log(client: Client, plan: ArchivePlan, url: str) -> dict[TopicPartition, PartitionHistory]:
    """Return the histories of the plan's partitions, unless their offsets now belong to other records.

    Raises:
        LogChangedError: the topic was created again or restored since the plan.
    """
    histories = await client.describe_histories(list(plan.ends))
    for each in plan.ranges:
        name = TopicPartition(plan.topic, each.partition)
        position = ReadPosition(each.end_offset, str(plan.topic_id), each.epoch)
        if (change := check_continuity(position, histories[name])) is not None:
            raise LogChangedError(
                f"the archive at {url} has other records than {name}: {change.reason}",
                hint=f"Nothing was trimmed. {NEW_LOCATION}",
            )
    return histories


async def _require_plain_topic(client: Client, topic: TopicDescription, plan: ArchivePlan) -> None:
    if topic.is_internal or topic.name == SCHEMAS_TOPIC:
        raise UnsupportedError(f"cannot archive topic {topic.name}, which is the broker's own", hint=_KEEP_A_BACKUP)
    if any(each.name == "cleanup.policy" and "compact" in (each.value or "") for each in topic.configs):
        raise UnsupportedError(
            f"cannot archive topic {topic.name}, because it is compacted, so its old records can be current values",
            hint=_KEEP_A_BACKUP,
        )
    starts = {TopicPartition(plan.topic, each.partition): Offset(each.start_offset) for each in plan.ranges}
    sample = []
    async for found in client.consume(starts, ends=plan.ends):
        sample.append(found.record)
        if len(sample) == SAMPLED_RECORDS:
            break
    if (kind := kind_among(topic.name, sample)) is not None:
        raise UnsupportedError(
            f"cannot archive topic {topic.name}, because it holds {kind.value}, whose library needs its old records",
            hint=rejection_hint("Delete old entries through that library.", kind),
        )
