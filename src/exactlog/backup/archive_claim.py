"""Records a topic's archives in the broker, so that readers find them and no two of them share a record.

The log start alone cannot keep archives apart, because a part is published before its trim. A scheduled job that dies
between the two steps would archive the same records again on its next run, if that names another location. So would a
run that overlaps a slow one.

A *claim* is an offset of a group that belongs to the topic. The offset is the part's end, and its metadata names the
part. It is committed just before the manifest, so a command that fails earlier blocks no other. The part's offsets are
*recorded* after the manifest and before the trim, so a reader that misses records in the topic always finds them.

An offset commit is not conditional, so each check and its commit share a transaction whose id is the group's. A command
that begins to write thereby fences any other, which then checks again.
"""

import shlex
from asyncio.tasks import sleep
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from exactlog.backup.errors import BackupConflictError
from exactlog.client.groups import CommittedOffset
from exactlog.client.ports import Client
from exactlog.client.transactions import TRANSACTION_TIMEOUT_MS_DEFAULT, ProducerFencedError
from exactlog.core.backup.backup_format import ArchivePlan
from exactlog.core.backup.known_archives_format import (
    CLAIM_MARK,
    KnownArchive,
    archive_group,
    claimant,
    encode_known,
    known_archives,
)
from exactlog.core.model.backoff import Backoff
from exactlog.core.model.ids import Offset, TopicPartition

_BACKOFF_S: Final = Backoff(first=0.1, longest=5)

type _Commit = tuple[int, str]


class TopicArchives:
    """The claims and the known archives of one topic, as they were loaded. Its methods change only this copy."""

    def __init__(self, groups: list[dict[TopicPartition, CommittedOffset]]) -> None:
        self._groups = groups
        self.known = {name: self._decode(name) for name in sorted({name for group in groups for name in group})}
        self.claims = {name: (each.offset, *claimant(each)) for name, each in groups[0].items() if each.metadata}
        """The end, the writer and the location of each partition's newest part."""

    def _decode(self, name: TopicPartition) -> list[KnownArchive]:
        return known_archives(lambda number: self._groups[number].get(name))

    @property
    def urls(self) -> list[str]:
        return list(dict.fromkeys(each.url for known in self.known.values() for each in known))

    def require_unclaimed(self, plan: ArchivePlan, url: str, location_id: str, *, hint: str) -> None:
        """Raise `BackupConflictError` if another location has some of the plan's offsets, or is about to.

        Args:
            hint: says what to do with this plan's part, if it can never be finished.
        """
        for name, offsets in plan.offsets.items():
            known = [each for each in self.known.get(name, ()) if each.location_id]
            for each in known:
                is_shared = max(each.start_offset, offsets.start) < min(each.end_offset, offsets.stop)
                if is_shared and each.location_id != location_id:
                    raise BackupConflictError(
                        f"cannot finish the archive at {url}, because later commands have archived {name} up to "
                        f"offset {each.end_offset}, most recently in {each.url}",
                        hint=f"This command trimmed nothing. {hint}",
                    )
            end, writer, other_url = self.claims.get(name, (0, "", ""))
            # The same writer at another location was moved. Another writer at this location was deleted.
            is_own = writer == plan.writer or other_url == url
            if end > offsets.start and not is_own and all(each.end_offset != end for each in known):
                raise BackupConflictError(
                    f"cannot archive {name} in {url}, because the archive at {other_url} has its records before "
                    f"offset {end}, and has not trimmed them yet",
                    hint=f"Finish that archive first: repeat the command with --archive {shlex.quote(other_url)}. If "
                    f"you have deleted it, run `{forgetting_command(name.topic, other_url)}`.",
                )

    def claim(self, plan: ArchivePlan, url: str) -> None:
        self.claims |= {name: (Offset(offsets.stop), plan.writer, url) for name, offsets in plan.offsets.items()}

    def announce(self, plan: ArchivePlan, url: str) -> None:
        """Add a location without offsets, so that an erasure finds the records of its unfinished part."""
        if url not in self.urls:
            self.known.setdefault(min(plan.offsets), []).append(KnownArchive(url=url))

    def record(self, archives: Mapping[TopicPartition, KnownArchive], *, is_complete: bool = False) -> None:
        """Add or update the entries of one location.

        Args:
            is_complete: whether the user adds all archives of 2.1.0, so that the last one replaces its claim.
        """
        urls = {each.location_id: each.url for each in archives.values()}
        for known in self.known.values():
            kept = [each for each in known if each.offsets or each.url not in urls.values()]
            known[:] = [replace(each, url=urls.get(each.location_id, each.url)) for each in kept]
        for name, new in archives.items():
            known = self.known.setdefault(name, [])
            index = next((at for at, each in enumerate(known) if each.location_id == new.location_id), len(known))
            if index == len(known) or known[index].end_offset <= new.end_offset:  # A slow command can be outdated.
                known[index : index + 1] = [new]
            if is_complete or not new.start_offset:
                known[:] = [each for each in known if each.location_id or each.end_offset - 1 not in new.offsets]

    def forget(self, url: str) -> None:
        """Remove a location and its claims."""
        self.claims = {name: claim for name, claim in self.claims.items() if claim[2] != url}
        for known in self.known.values():
            known[:] = [each for each in known if each.url != url]

    def changes(self) -> list[tuple[int, TopicPartition, _Commit]]:
        """List the offsets to commit, each with its group's number. Empty metadata deletes an entry."""
        wanted: dict[tuple[int, TopicPartition], _Commit] = {
            (number, name): (0, "") for number, group in enumerate(self._groups) for name in group
        }
        wanted |= {(0, name): (end, f"{CLAIM_MARK}{writer} {url}") for name, (end, writer, url) in self.claims.items()}
        for name, known in self.known.items():
            wanted |= {(number, name): (each.end_offset, encode_known(each)) for number, each in enumerate(known, 1)}
        stored = {
            (number, name): (each.offset, each.metadata)
            for number, group in enumerate(self._groups)
            for name, each in group.items()
        }
        return [(*key, commit) for key, commit in wanted.items() if stored.get(key) != commit]


async def load_archives(client: Client, topic_id: UUID | str) -> TopicArchives:
    """Read what the broker knows of a topic's archives. It needs the permission to describe their groups."""
    groups = [await client.list_committed_offsets(archive_group(topic_id))]
    while len(groups) == 1 or any(each.metadata for each in groups[-1].values()):
        groups.append(await client.list_committed_offsets(archive_group(topic_id, len(groups))))
    return TopicArchives(groups)


async def list_locations(client: Client, topic_id: UUID | str) -> list[str]:
    """Return the URLs of a topic's locations, including those whose first part is unfinished."""
    return (await load_archives(client, topic_id)).urls


async def update_archives(client: Client, topic_id: UUID, change: Callable[[TopicArchives], None]) -> None:
    """Apply a change atomically. It may be called several times, and raises to change nothing."""
    group = archive_group(topic_id)
    for pause_s in _BACKOFF_S.pauses():
        with suppress(ProducerFencedError):
            # Taking the id finishes its previous transaction, so the check sees every earlier claim.
            async with client.transactional_producer(group) as producer, producer.transaction():
                change(archives := await load_archives(client, topic_id))
                changes = archives.changes()
                for number, name, (offset, metadata) in changes:
                    await producer.send_offsets(
                        archive_group(topic_id, number), {name: Offset(offset)}, metadata=metadata
                    )
            for number in {number for number, _, _ in changes}:  # A commit returns before readers see its offsets.
                await client.list_committed_offsets(archive_group(topic_id, number), is_stable=True)
            return
        await sleep(pause_s)


async def require_permission_to_claim(client: Client, topic_id: UUID) -> None:
    """Take the transactional id, so that a missing permission fails before the copy."""
    await client.fence_producers(archive_group(topic_id), timeout_ms=TRANSACTION_TIMEOUT_MS_DEFAULT)


def forgetting_command(topic: str, url: str) -> str:
    return shlex.join(["exactlog", "topic", "archives", topic, "--forget", url])
