"""Extends the sources with what a stream needs: the log's identity, delta versions of positions, and sizes."""

from collections.abc import Collection, Mapping
from pathlib import Path
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, print_commit_name
from exactlog.core.deltalog.table_segments import last_rewritten
from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.admission import Sizes
from exactlog.pipeline.read.backup_source import BackupSource
from exactlog.pipeline.read.bounds import starting_offsets
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice, Source
from exactlog.pipeline.read.stream_offsets import START_AGAIN, Position, StreamVersionExpiredError, describe_position
from exactlog.storage.deltalog.table_reader import TableReader


class StreamSource(Source, Sizes, Protocol):
    """A source for a stream. `topic_ids` has the known ids of the topics that `extents` found."""

    topic_ids: dict[str, str]

    @property
    def cluster_id(self) -> str | None:
        """Return the cluster id, or None for a directory or a broker that reports none."""

    def begin(self, topic_partition: TopicPartition, extent: Extent, start: int | str | None, /) -> Position:
        """Return the starting position for `earliest`, `latest` or a version number."""

    def initial_positions(
        self, options: ReadOptions, extents: Mapping[TopicPartition, Extent], /
    ) -> dict[TopicPartition, Position]:
        """Return the positions at which the options start a new stream."""

    def position_at(
        self, topic_partition: TopicPartition, extent: Extent, offset: int, rows: int | None, /
    ) -> Position:
        """Return the position after reading a partition up to `offset`."""

    def check_versions(self, topic_partition: TopicPartition, position: Position, /) -> None:
        """Raise `StreamVersionExpiredError` if unread versions have been vacuumed."""


class StreamedBroker(BrokerSource):
    """A broker as a stream source. It has no delta versions."""

    def begin(self, _topic_partition: TopicPartition, extent: Extent, start: int | str | None) -> Position:
        return Position(extent.end_offset if start == "latest" else extent.start_offset)

    def initial_positions(
        self, options: ReadOptions, extents: Mapping[TopicPartition, Extent]
    ) -> dict[TopicPartition, Position]:
        starts = starting_offsets(options, extents, self)
        return {topic_partition: Position(offset) for topic_partition, offset in starts.items()}

    def position_at(self, _topic_partition: TopicPartition, _extent: Extent, offset: int, rows: int | None) -> Position:
        return Position(offset, rows=rows)

    def check_versions(self, _topic_partition: TopicPartition, _position: Position) -> None:
        """Do nothing, because a broker has no versions."""


class _FileIdentity(NamedTuple):
    inode: int
    modified_ns: int
    size_bytes: int


class StreamedDirectory(PathSource):
    """A data directory as a stream source. Sizes and batch boundaries come from the segment indexes."""

    cluster_id = None

    def __init__(self, options: ReadOptions, columns: Collection[str]) -> None:
        super().__init__(options, columns)
        self._newest_commits: dict[Path, _FileIdentity | None] = {}

    def extents(self) -> Mapping[TopicPartition, Extent]:
        # Reopen a table whose newest commit file has changed. A recreated directory would otherwise appear to have no
        # new data until it had more versions than the old one.
        for directory in self._partitions.keys() & self._newest_commits.keys():
            if self._newest_commit(directory) != self._newest_commits[directory]:
                self._forget(directory)
        found = super().extents()
        self._newest_commits = {directory: self._newest_commit(directory) for directory in self._partitions}
        return found

    def begin(self, topic_partition: TopicPartition, extent: Extent, start: int | str | None) -> Position:
        oldest = self._open(topic_partition).oldest_version
        if isinstance(start, int):
            added = self.first_added(topic_partition, start)  # The stream checks whether it has been deleted.
            return Position(added if start else max(extent.start_offset, added), max(oldest, start - 1))
        if start == "latest":
            return Position(extent.end_offset, extent.version)
        return Position(extent.start_offset, oldest)

    def initial_positions(
        self, options: ReadOptions, extents: Mapping[TopicPartition, Extent]
    ) -> dict[TopicPartition, Position]:
        return {
            topic_partition: self.begin(topic_partition, extent, options.starting_version)
            for topic_partition, extent in extents.items()
        }

    def position_at(self, topic_partition: TopicPartition, extent: Extent, offset: int, rows: int | None) -> Position:
        """Use the newest version at the end of the log, otherwise the version of the last offset read."""
        if offset >= extent.end_offset:
            return Position(offset, extent.version, rows)
        table = self._open(topic_partition)
        commit = table.version_of(offset - 1)
        return Position(offset, table.oldest_version if commit is None else commit.version, rows)

    def check_versions(self, topic_partition: TopicPartition, position: Position) -> None:
        table = self._open(topic_partition)
        oldest = table.oldest_version
        if position.version is None or position.version >= oldest:
            return
        try:
            known_from = table.first_added(oldest)
        except VersionExpiredError:  # Only a checkpoint remains of it, which does not say what it added.
            known_from = table.bounds(oldest).end_offset
        # A broker expires the versions of compacted records, and the stream reads what is left of them.
        compacted = last_rewritten(table.snapshot().segments)
        if position.offset < known_from and (compacted is None or compacted.next_offset < known_from):
            raise StreamVersionExpiredError(
                f"the stream is at {describe_position(position)} in topic {topic_partition.topic}, partition "
                f"{topic_partition.partition}, but unread versions before {oldest} have been vacuumed",
                hint=f"{START_AGAIN}: startingVersion {oldest} or later, or earliest; keep enough versions in vacuum "
                "to cover the stream's longest lag",
            )

    def _newest_commit(self, directory: Path) -> "_FileIdentity | None":
        """Identify the commit file of the newest known version, or return None if it has none."""
        version = self._reader.table(directory).snapshot().version
        try:
            found = (directory / DELTA_LOG_DIRECTORY / print_commit_name(version)).stat()
        except FileNotFoundError:
            return None
        return _FileIdentity(found.st_ino, found.st_mtime_ns, found.st_size)

    def _table(self, piece: Slice) -> TableReader:
        return self._newest(TopicPartition(piece.topic, piece.partition))

    def size(self, piece: Slice) -> int:
        """Return a slice's size, including the whole of any batch that its ends cut."""
        return _size_of(self._table(piece), piece.start_offset, piece.end_offset)

    def end_within(self, piece: Slice, bytes_max: int) -> int:
        table = self._table(piece)
        low, high = piece.start_offset, piece.end_offset  # Offsets below `low` fit. Offsets from `high` do not.
        while low < high:
            middle = (low + high) // 2
            first, batch_end = table.batch_bounds(middle)
            if table.size_between(piece.start_offset, batch_end) <= bytes_max:
                low = batch_end
            else:
                high = max(low, min(first, middle))
        return min(low, piece.end_offset)

    def first_end(self, piece: Slice) -> int:
        return min(piece.end_offset, self._table(piece).batch_bounds(piece.start_offset)[1])


class StreamedBackup(BackupSource, StreamedDirectory):
    """A backup as a stream source. Each poll moves to the newest cut."""

    def _newest_commit(self, directory: Path) -> None:
        """Identify no file, because each cut is opened afresh."""


def _size_of(table: TableReader, start_offset: int, end_offset: int) -> int:
    if start_offset >= end_offset:
        return 0
    return table.size_between(start_offset, max(end_offset, table.batch_bounds(end_offset - 1)[1]))


def open_stream_source(options: ReadOptions, columns: tuple[str, ...]) -> StreamSource:
    """Create the source for a stream. The stream, not the source, applies `startingVersion`."""
    if options.reads_backup:
        return StreamedBackup(replace(options, starting_version=None), columns)
    if options.path is not None:
        return StreamedDirectory(replace(options, starting_version=None), columns)
    return StreamedBroker(options)
