"""Reads a backup as `PathSource` reads a data directory, so that Spark needs neither a broker nor a shared disk.

A read that names a cut returns what a restore of that cut would: transactions that were open count as aborted, so every
transaction is in all of its topics or in none. A read that names no cut follows the newest one and stops at the last
stable offset, as a reader of a broker does. Streams and exports must read that way, because they remember an offset and
would otherwise skip a transaction that commits in a later cut.
"""

from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from pathlib import Path

from exactlog.backup.archive_location import ArchiveLocation, describe_location
from exactlog.backup.cut_filesystem import CutFilesystem
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import ArchivePart, Manifest
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.config.definition import nearest_name_hint
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX
from exactlog.core.log.cutoff import OpenTransaction
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.schema import COLUMN_NAMES
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.offline.directory_reader import DirectoryReader
from exactlog.storage.offline.unpublished_tail import with_tail


def choose_cut(options: ReadOptions) -> int:
    """Return the number of the cut that a batch read uses, or of an archive's last part. Raises `NotFoundError`."""
    reader = BackupReader(open_store(options.path or ""))
    if (archive := ArchiveLocation(reader.store)).exists:
        return len(archive.choose(cut=options.backup_cut, time_ms=options.backup_time_ms))
    return reader.choose(cut=options.backup_cut, time_ms=options.backup_time_ms).number


class BackupSource(PathSource):
    """A `Source` over a backup in a directory or a bucket, or over the last part of an archive."""

    def __init__(self, options: ReadOptions, columns: Collection[str] = COLUMN_NAMES) -> None:
        super().__init__(options, columns)
        self._is_fixed = options.backup_cut is not None or options.backup_time_ms is not None
        if self._is_fixed and self._reads_tails and self._time_ms is None:
            self._time_ms = TIMESTAMP_MS_MAX
        self._files: CutFilesystem | None = None
        self._archive_parts: list[ArchivePart] = []

    @cached_property
    def _location(self) -> ArchiveLocation:
        return ArchiveLocation(open_store(self._options.path or ""))

    @property
    def is_archive(self) -> bool:
        return self._location.exists

    def known_archives(self, names: Collection[TopicPartition]) -> Mapping[TopicPartition, Sequence[KnownArchive]]:
        if not self.is_archive:
            return super().known_archives(names)
        topics = self._cut().manifest.topics
        known = describe_location(self._location.url, self._archive_parts)
        return {
            name: [known[name.partition]] if name.topic in topics and name.partition in known else [] for name in names
        }

    def _offset_logs(self) -> tuple[DirectoryReader, list[Path]]:
        files = self._cut()
        return self._reader, [Path(name) for name, entry in files.entries.items() if entry.topic == CONSUMER_OFFSETS]

    def close(self) -> None:
        super().close()
        self._files = None

    def _cut(self, *, refreshes: bool = False) -> CutFilesystem:
        options, before = self._options, self._files
        if before is not None and (not refreshes or self._is_fixed):
            return before
        reader = BackupReader(self._location.store)
        if self.is_archive:
            self._archive_parts = self._location.choose(cut=options.backup_cut, time_ms=options.backup_time_ms)
            reader, manifest = self._location.open(self._archive_parts[-1])
            if before is not None and before.manifest == manifest:
                return before
        elif before is not None and reader.is_newest(before.manifest.number):
            return before
        elif options.backup_cut is not None:
            manifest = reader.manifest(options.backup_cut)  # without listing all cuts in every task
        else:
            manifest = reader.choose(time_ms=options.backup_time_ms)
        return self._use(reader, manifest)

    def _use(self, reader: BackupReader, manifest: Manifest) -> CutFilesystem:
        files = self._files = CutFilesystem(reader, manifest)
        self._reader = _CutReader(files)
        return files

    def _find_tables(self) -> None:
        files = self._cut(refreshes=True)
        existing = {entry.topic for entry in files.manifest.partitions}
        for topic in self._options.topics:
            if topic not in existing:
                raise NotFoundError(
                    f"cut {files.manifest.number} of {files.root} holds no topic {topic}",
                    hint=nearest_name_hint(topic, existing),
                )
        listed = files.manifest.topics
        self._partitions = {
            Path(name): TopicPartition(entry.topic, entry.partition)
            for name, entry in files.entries.items()
            if self._options.selects_topic(entry.topic) and (self._options.topics or entry.topic in listed)
        }

    def _directory_of(self, topic_partition: TopicPartition) -> Path:
        return Path(print_partition_directory_name(*topic_partition))

    def _open(self, topic_partition: TopicPartition) -> TableReader:
        files = self._cut()
        directory = self._directory_of(topic_partition)
        if directory.name not in files.entries:
            raise NotFoundError(
                f"cut {files.manifest.number} of {files.root} holds no partition {topic_partition}",
                hint="Check that the topic was not deleted.",
            )
        return self._reader.table(directory)


class PartSource(BackupSource):
    """One part of an archive, for a read with these options."""

    def __init__(
        self, options: ReadOptions, columns: Collection[str], reader: BackupReader, manifest: Manifest
    ) -> None:
        super().__init__(ReadOptions(path=reader.store.url, isolation=options.isolation), columns)
        self._use(reader, manifest)

    def offset_at(self, piece: Slice, time_ms: int) -> int:
        """Return the first offset of a slice at or after a time, or else its end."""
        with self._reading(piece):
            table = self._open(TopicPartition(piece.topic, piece.partition))
            start = table.start_since(time_ms, piece.start_offset, piece.end_offset, as_of_version=None)
            records = table.read(start, piece.end_offset) if start < piece.end_offset else ()
            return next((each.offset for each in records if each.timestamp_ms >= time_ms), piece.end_offset)


class _CutReader(DirectoryReader):
    """Reads one cut, which has neither a commit journal nor a coordinator's log, but stores what they would show."""

    def __init__(self, files: CutFilesystem) -> None:
        super().__init__(files)
        self._files = files

    def table(self, directory: Path) -> TableReader:
        if directory not in self._tables:
            self._tables[directory] = TableReader(self._files, f"{self._files.root}/{directory}")
        return self._tables[directory]

    def _with_acknowledged_tail(self, directory: Path) -> TableReader:
        stored = self._files.partition(directory.name)
        if not stored.tail:
            return self.table(directory)
        return with_tail(self.table(directory), None, stored.times, version_ms=self._files.manifest.time_ms)

    def _load_committing(self, directory: Path) -> bool:  # noqa: ARG002
        return False

    def _had_committed(self, directory: Path, transaction: OpenTransaction, time_ms: int) -> bool:
        outcomes = self._files.entries[directory.name].outcome_times(self._files.manifest.time_ms)
        return transaction.producer_id in outcomes and outcomes[transaction.producer_id] <= time_ms
