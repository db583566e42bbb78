"""Records in the broker which archive last took records from each partition, so that no two archives share a record.

The log start alone cannot show that, because an archive is published before its trim. A scheduled job that dies
between the two steps would archive the same records again on its next run, under that day's name. So would a run that
overlaps a slow one.

A *claim* is an offset of a group that belongs to the topic. The offset is the archive's end, and its metadata names
the archive. It is committed just before the manifest, so a command that fails earlier blocks no other.

An offset commit is not conditional, so the check and the commit share a transaction whose id is the group's. A command
that begins to claim thereby fences any other, which then checks again.
"""

import shlex
from asyncio.tasks import sleep
from contextlib import suppress
from typing import Final

from exactlog.backup.archive_plan import NEW_LOCATION
from exactlog.backup.errors import BackupConflictError
from exactlog.client.ports import Client
from exactlog.client.transactions import TRANSACTION_TIMEOUT_MS_DEFAULT, ProducerFencedError
from exactlog.core.backup.backup_format import ArchivePlan
from exactlog.core.group.limits import ARCHIVE_PREFIX
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.ids import Offset, TopicPartition

_BACKOFF_S: Final = Backoff(first=0.1, longest=5)


async def require_permission_to_claim(client: Client, plan: ArchivePlan) -> None:
    """Take the transactional id, so that a missing permission fails before the copy."""
    await client.fence_producers(_group_of(plan), timeout_ms=TRANSACTION_TIMEOUT_MS_DEFAULT)


async def require_unclaimed(client: Client, plan: ArchivePlan, url: str) -> None:
    """Raise `BackupConflictError` if another archive has claimed offsets at or after the start of this one."""
    group, ranges = _group_of(plan), _ranges_of(plan)
    for name, claim in (await client.list_committed_offsets(group)).items():
        writer, _, other_url = claim.metadata.partition(" ")
        # The same writer at another location was moved. Another writer at this location was deleted.
        if name not in ranges or claim.offset <= ranges[name].start or writer == plan.writer or other_url == url:
            continue
        if (await client.describe_histories([name]))[name].start_offset >= claim.offset:
            raise BackupConflictError(
                f"cannot finish the archive at {url}, because later commands have archived {name} up to offset "
                f"{claim.offset}, most recently in {other_url}",
                hint=f"This command trimmed nothing. {NEW_LOCATION}",
            )
        raise BackupConflictError(
            f"cannot archive {name} in {url}, because the archive at {other_url} has its records before offset "
            f"{claim.offset}, and has not trimmed them yet",
            hint=f"Finish that archive first: repeat the command with --archive {shlex.quote(other_url)}. If you have "
            f"deleted it, run `exactlog group delete {group} --yes`.",
        )


async def claim_range(client: Client, plan: ArchivePlan, url: str) -> None:
    """Claim the plan's offsets for the archive at `url`, or raise as `require_unclaimed` does."""
    group, ends = _group_of(plan), {name: Offset(offsets.stop) for name, offsets in _ranges_of(plan).items()}
    for pause_s in _BACKOFF_S.pauses():
        with suppress(ProducerFencedError):
            # Taking the id finishes its previous transaction, so the check sees every earlier claim.
            async with client.transactional_producer(group) as producer, producer.transaction():
                await require_unclaimed(client, plan, url)
                await producer.send_offsets(group, ends, metadata=f"{plan.writer} {url}")
            return
        await sleep(pause_s)


def _group_of(plan: ArchivePlan) -> str:
    return f"{ARCHIVE_PREFIX}{plan.topic_id}"


def _ranges_of(plan: ArchivePlan) -> dict[TopicPartition, range]:
    """Return the ranges that are not empty, because another archive may take the other partitions."""
    return {
        TopicPartition(plan.topic, each.partition): range(each.start_offset, each.end_offset)
        for each in plan.ranges
        if each.start_offset < each.end_offset
    }
