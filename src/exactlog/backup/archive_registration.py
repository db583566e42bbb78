"""Adds existing archives to those that the broker knows, and forgets deleted ones."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from exactlog.backup.archive_claim import TopicArchives, load_archives, update_archives
from exactlog.backup.archive_location import ArchiveLocation, describe_location
from exactlog.backup.archive_plan import blocking
from exactlog.backup.cut_filesystem import CutFilesystem
from exactlog.backup.location import open_store
from exactlog.client.ports import Client
from exactlog.core.backup.backup_format import ArchivePart
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.deltalog.table_history import table_history
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity, shared_end
from exactlog.core.model.errors import LogChangedError, NotFoundError, UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.deltalog.table_reader import TableReader


async def change_archives(
    client: Client, topic: str, *, add: Sequence[str], forget: Sequence[str], say: Callable[[str], None]
) -> Mapping[TopicPartition, Sequence[KnownArchive]]:
    """Forget some locations and add others, in one transaction. Return the known archives.

    Raises:
        NotFoundError: a location to add has no finished part, or one to forget is not known.
        LogChangedError: a location to add belongs to another topic.
    """
    described = await client.describe_topic(topic, configs="none")
    if (topic_id := described.topic_id) is None:
        raise UnsupportedError(f"topic {topic} has no archives, because the broker reports no topic ids")
    histories = await client.describe_histories(
        [TopicPartition(topic, each.partition) for each in described.partitions]
    )
    added = [await blocking(partial(_describe, url, topic, histories, say)) for url in add]

    def change(archives: TopicArchives) -> None:
        for url in (open_store(each).url for each in forget):
            if url not in archives.urls:
                hint = f"`exactlog topic archives {topic}` lists the known ones."
                raise NotFoundError(f"topic {topic} has no archive at {url}", hint=hint)
            archives.forget(url)
        for each in added:
            archives.record(each, is_complete=True)

    if add or forget:
        await update_archives(client, topic_id, change)
    return (await load_archives(client, topic_id)).known


def open_location(url: str) -> tuple[ArchiveLocation, list[ArchivePart]]:
    """Return a location and its finished parts. Raises `NotFoundError` if it has none."""
    location = ArchiveLocation(open_store(url))
    if not location.exists:
        raise NotFoundError(f"{location.url} holds no archive", hint="Pass the location that --archive was given.")
    return location, location.choose()


def shared_archives(
    location: ArchiveLocation, parts: Sequence[ArchivePart], histories: Mapping[TopicPartition, PartitionHistory]
) -> dict[TopicPartition, KnownArchive]:
    """Describe a location's offsets in these partitions, up to where a restore has given the log other records.

    Raises:
        LogChangedError: it belongs to another topic.
    """
    plan, shared = parts[0].plan, {}
    described = describe_location(location.url, parts)
    for name, history in histories.items():
        if history.topic_id != str(plan.topic_id):
            raise LogChangedError(
                f"the archive at {location.url} belongs to topic {plan.topic} with id {plan.topic_id}, and not to "
                f"topic {name.topic} with id {history.topic_id}",
                hint="To read it alone, pass its location as the path.",
            )
        if (known := described.get(name.partition)) is not None:
            end = next(_forks(location, parts, name, history), known.end_offset)
            if end > known.start_offset:
                shared[name] = replace(known, end_offset=end)
    return shared


def _forks(
    location: ArchiveLocation, parts: Sequence[ArchivePart], name: TopicPartition, history: PartitionHistory
) -> Iterator[int]:
    """Yield the first offset at which the log has other records, for each part that has one."""
    for part in parts:
        for each, _ in part.ranges():
            position = ReadPosition(each.end_offset, epoch=each.epoch)
            if each.partition == name.partition and check_continuity(position, history) is not None:
                files = CutFilesystem(*location.open(part))
                table = TableReader(files, f"{files.root}/{print_partition_directory_name(*name)}")
                yield max(each.start_offset, shared_end(table_history(table.snapshot()).epochs, history) or 0)


def _describe(
    url: str, topic: str, histories: Mapping[TopicPartition, PartitionHistory], say: Callable[[str], None]
) -> dict[TopicPartition, KnownArchive]:
    location, parts = open_location(url)
    shared = shared_archives(location, parts, histories)
    for partition, whole in describe_location(location.url, parts).items():
        name = TopicPartition(topic, partition)
        end = shared[name].end_offset if name in shared else whole.start_offset
        if end < whole.end_offset:
            say(
                f"A restore has lost offsets {end} to {whole.end_offset - 1} of {name}, so they are not a part of its "
                f"history. To read them, pass {location.url} as the path."
            )
    return shared
