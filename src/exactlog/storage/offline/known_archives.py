"""Finds the archives of partitions in the groups' log of a data directory or a backup."""

from collections.abc import Iterable, Mapping
from pathlib import Path

from exactlog.core.backup.known_archives_format import KnownArchive, archive_group, known_archives
from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX
from exactlog.core.group.group_record import OffsetCommitRecord, decode_record
from exactlog.core.group.limits import ARCHIVE_PREFIX
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.storage.offline.directory_reader import DirectoryReader


def stored_archives(
    reader: DirectoryReader, offset_logs: Iterable[Path], topic_ids: Mapping[TopicPartition, str | None]
) -> dict[TopicPartition, list[KnownArchive]]:
    """Return each partition's archives, given the directories of `__consumer_offsets`."""
    committed: dict[tuple[str, TopicPartition], CommittedOffset | None] = {}
    prefix = ARCHIVE_PREFIX.encode()
    for directory in offset_logs:
        # A view at a time continues past another group's open transaction.
        view = reader.view_at(directory, IsolationLevel.READ_COMMITTED, TIMESTAMP_MS_MAX)
        for record in view.read(view.start_offset, None, include_control=False):
            if record.key and prefix in record.key:
                decoded = decode_record(record.key, record.value)
                if isinstance(decoded, OffsetCommitRecord):
                    committed[decoded.group_id, decoded.topic_partition] = decoded.committed

    def of(name: TopicPartition) -> list[KnownArchive]:
        return known_archives(lambda number: committed.get((archive_group(topic_ids[name], number), name)))

    return {name: of(name) for name in topic_ids}
