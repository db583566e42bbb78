"""Extends the sources with what a stream needs: the log's identity, delta versions of positions, and sizes."""

from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from msgspec.structs import replace

from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, print_commit_name
from exactlog.core.deltalog.table_segments import last_rewritten
from exactlog.core.log.positions import ReadPosition
from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.bounds import starting_offsets
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice, Source
from exactlog.pipeline.read.source_factory import ArchivedBackup, ArchivedBroker, ArchivedDirectory
from exactlog.pipeline.read.stream_offsets import START_AGAIN, Position, StreamVersionExpiredError, describe_position


class StreamSource(Source, Protocol):
    """A source for a stream. `topic_ids` has the known ids of the topics that `extents` found."""

    topic_ids: dict[str, str]

    @property
    def cluster_id(self) -> str | None:
        """Return the cluster id, or None for a directory or a broker that reports none."""

    def counts_from_headers(self, pieces: Sequence[Slice], /) -> bool:
        """Return whether `count_rows` needs no records for these slices."""

    def size(self, piece: Slice, /) -> int:
        """Return the size of a slice in bytes, as exactly as the source can."""

    def require_choice(self, names: Collection[TopicPartition], options: ReadOptions, /) -> None:
        """See `WithArchives`."""

    def without_position(self, extents: Mapping[TopicPartition, Extent], /) -> Mapping[TopicPartition, Extent]:
        """See `WithArchives`."""

    def require_same_log(self, name: TopicPartition, position: ReadPosition, /) -> None:
        """See `WithArchives`."""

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


class StreamedBroker(ArchivedBroker):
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


class StreamedDirectory(ArchivedDirectory):
    """A data directory as a stream source. Sizes and batch boundaries come from the segment indexes."""

    cluster_id = None

    def __init__(self, options: ReadOptions, columns: Collection[str], *, resumes: bool = False) -> None:
        super().__init__(options, columns, resumes=resumes)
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
        commit = (
            None if offset <= self._archived_end(Slice(*topic_partition, 0, offset)) else table.version_of(offset - 1)
        )
        return Position(offset, table.oldest_version if commit is None else commit.version, rows)

    def check_versions(self, topic_partition: TopicPartition, position: Position) -> None:
        table = self._open(topic_partition)
        oldest = table.oldest_version
        if position.version is None or position.version >= oldest:
            return
        if self._archived_end(Slice(*topic_partition, position.offset, position.offset + 1)):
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

    def _newest_commit(self, directory: Path) -> _FileIdentity | None:
        """Identify the commit file of the newest known version, or return None if it has none."""
        version = self._reader.table(directory).snapshot().version
        try:
            found = (directory / DELTA_LOG_DIRECTORY / print_commit_name(version)).stat()
        except FileNotFoundError:
            return None
        return _FileIdentity(found.st_ino, found.st_mtime_ns, found.st_size)


class StreamedBackup(StreamedDirectory, ArchivedBackup):
    """A backup as a stream source. Each poll moves to the newest cut."""

    def _newest_commit(self, directory: Path) -> None:
        """Identify no file, because each cut is opened afresh."""


def open_stream_source(options: ReadOptions, columns: tuple[str, ...]) -> StreamedBroker | StreamedDirectory:
    """Create the source for a stream. The stream, not the source, applies `startingVersion`."""
    kind = StreamedBackup if options.reads_backup else StreamedBroker if options.path is None else StreamedDirectory
    return kind(replace(options, starting_version=None), columns, resumes=True)
