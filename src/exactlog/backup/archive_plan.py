"""Decides which range of a topic the next part of an archive holds, and rejects the topics that it cannot use."""

import asyncio
import secrets
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from exactlog.backup.archive_location import NEW_LOCATION
from exactlog.backup.errors import BackupConflictError
from exactlog.backup.parallel import on_daemon_thread
from exactlog.client.ports import LATEST, Client, IsolationLevel, TopicDescription
from exactlog.core.backup.backup_format import ArchivedRange, ArchivePart, ArchivePlan
from exactlog.core.log.positions import MISSING_PARTITION, PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.errors import LogChangedError, UnsupportedError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.topic_name import SCHEMAS_TOPIC
from exactlog.core.topic_kinds import SAMPLED_RECORDS, kind_among, rejection_hint

_KEEP_A_BACKUP: Final = "Only a backup of the whole broker can keep a copy of it."


async def blocking[T](work: Callable[[], T]) -> T:
    """Wait for requests to the store, in a way that Ctrl-C can end."""
    return await asyncio.wrap_future(on_daemon_thread(work))


def end_of_run(offset: int, ranges: Iterable[range]) -> int:
    """Return the first offset from this one on that is in none of the ranges."""
    for each in sorted(ranges, key=lambda each: each.start):
        if offset in each:
            offset = each.stop
    return offset


async def new_plan(
    client: Client,
    topic: TopicDescription,
    ends: Mapping[TopicPartition, Offset],
    *,
    parts: Sequence[ArchivePart],
    archived: Mapping[TopicPartition, Sequence[range]],
    say: Callable[[str], None],
) -> ArchivePlan:
    """Plan a part from the first offset that no archive has to these ends. The other partitions get an empty range.

    Args:
        parts: the location's finished parts.
        archived: the offsets that are in an archive and still in the topic, as after a restore of the broker.

    Raises:
        UnsupportedError: such a topic cannot be archived.
        BackupConflictError: the records are older than those of the location's last part.
    """
    assert topic.topic_id is not None, "the caller requires topic ids"
    names = [TopicPartition(topic.name, each.partition) for each in topic.partitions]
    stable = await client.list_offsets(dict.fromkeys(names, LATEST), isolation=IsolationLevel.READ_COMMITTED)
    histories = await client.describe_histories(names)
    last = {each.partition: each for part in parts for each, _ in part.ranges()}
    ranges = []
    for name in names:
        history, wanted, before = histories[name], ends.get(name, 0), last.get(name.partition)
        start = end_of_run(history.start_offset, archived.get(name, ()))
        end = max(start, min(wanted, stable[name].offset or 0))
        if end < wanted:
            say(f"the archive of {name} ends at offset {end}, because a transaction is open there")
        if (following := min((each.start for each in archived.get(name, ()) if each.start > start), default=end)) < end:
            say(f"the archive of {name} ends at offset {following}, because an earlier one begins there")
            end = following
        if before is not None and start == end:  # So the newest part alone shows where the location ends.
            ranges.append(replace(before, start_offset=before.end_offset))
            continue
        if before is not None and start < before.end_offset:
            raise BackupConflictError(
                f"offsets {start} to {end - 1} of {name} are in no archive, and are older than this one's records",
                hint=f"Nothing was trimmed. A restore has brought them back. Trim them again with `exactlog topic trim "
                f"{name.topic} -p {name.partition} --to {end}`, or archive them to another location.",
            )
        if before is not None and history.complete_from <= before.end_offset < start == history.start_offset:
            start = before.end_offset  # Only markers were trimmed since, which leaves no gap.
        ranges.append(ArchivedRange(name.partition, start, end, history.epoch_before(end)))
    plan = ArchivePlan(
        topic=topic.name,
        topic_id=topic.topic_id,
        writer=secrets.token_hex(8),
        time_ms=time.time_ns() // 1_000_000,
        ranges=tuple(ranges),
    )
    starts = {name: Offset(max(each.start, histories[name].start_offset)) for name, each in plan.offsets.items()}
    await _require_plain_topic(client, topic, starts, {name: plan.ends[name] for name in starts})
    return plan


async def check_log(
    client: Client, plans: Sequence[ArchivePlan], url: str, *, hint: str
) -> dict[TopicPartition, PartitionHistory]:
    """Return the histories of a location's partitions, unless the offsets of these plans now belong to other records.

    Raises:
        LogChangedError: the topic was created again or restored since the plans.
    """
    topic = await client.describe_topic(plans[0].topic, configs="none")
    if topic.topic_id != plans[0].topic_id:
        raise LogChangedError(
            f"the archive at {url} has other records than topic {topic.name}, which was deleted and created again, or "
            "belongs to another broker",
            hint=f"Nothing was trimmed. {NEW_LOCATION}",
        )
    histories = await client.describe_histories(
        [TopicPartition(topic.name, each.partition) for each in topic.partitions]
    )
    last = {each.partition: each for plan in plans for each in plan.ranges if each.start_offset < each.end_offset}
    for partition, each in last.items():
        name = TopicPartition(topic.name, partition)
        position = ReadPosition(each.end_offset, str(topic.topic_id), each.epoch)
        if (change := check_continuity(position, histories.get(name, MISSING_PARTITION))) is not None:
            raise LogChangedError(
                f"the archive at {url} has other records than {name}: {change.reason}",
                hint=f"Nothing was trimmed. {hint}",
            )
    return histories


async def _require_plain_topic(
    client: Client,
    topic: TopicDescription,
    starts: Mapping[TopicPartition, Offset],
    ends: Mapping[TopicPartition, Offset],
) -> None:
    if topic.is_internal or topic.name == SCHEMAS_TOPIC:
        raise UnsupportedError(f"cannot archive topic {topic.name}, which is the broker's own", hint=_KEEP_A_BACKUP)
    if any(each.name == "cleanup.policy" and "compact" in (each.value or "") for each in topic.configs):
        raise UnsupportedError(
            f"cannot archive topic {topic.name}, because it is compacted, so its old records can be current values",
            hint=_KEEP_A_BACKUP,
        )
    if not starts:
        return
    sample = []
    async for found in client.consume(starts, ends=ends):
        sample.append(found.record)
        if len(sample) == SAMPLED_RECORDS:
            break
    if (kind := kind_among(topic.name, sample)) is not None:
        raise UnsupportedError(
            f"cannot archive topic {topic.name}, because it holds {kind.value}, whose library needs its old records",
            hint=rejection_hint("Delete old entries through that library.", kind),
        )
