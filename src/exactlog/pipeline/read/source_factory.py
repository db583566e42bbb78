"""Chooses the source for a read's options."""

from collections.abc import Collection, Mapping

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.backup_source import BackupSource
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.with_archives import WithArchives
from exactlog.pipeline.schema import COLUMN_NAMES


class ArchivedBroker(WithArchives, BrokerSource):
    """A broker with its topics' archives."""

    def __init__(self, options: ReadOptions, columns: Collection[str] = COLUMN_NAMES, *, resumes: bool = False) -> None:
        BrokerSource.__init__(self, options)
        WithArchives.__init__(self, options, columns, resumes=resumes)

    def offsets_at(self, times: Mapping[TopicPartition, int]) -> dict[TopicPartition, int | None]:
        return super().offsets_at(times) | self.archived_offsets_at(times)


class ArchivedDirectory(WithArchives, PathSource):
    """A data directory with its topics' archives."""

    def __init__(self, options: ReadOptions, columns: Collection[str] = COLUMN_NAMES, *, resumes: bool = False) -> None:
        super(WithArchives, self).__init__(options, columns)  # that of `PathSource` or `BackupSource`
        WithArchives.__init__(self, options, columns, resumes=resumes)

    def extents_at_one_moment(self) -> Mapping[TopicPartition, Extent]:
        before = self.extents()
        extents = self._at_one_moment(before)
        return before if extents is before else self._widened(extents)

    def _prepare(self, piece: Slice) -> None:
        """A table begins a read at the log start of the slice's version, without an error."""
        name = TopicPartition(piece.topic, piece.partition)
        if self._may_read_archives and piece.start_offset < piece.end_offset:
            with self._reading(piece):
                table, version, cutoff = self._locate(piece)
                start = table.bounds(version).log_start_offset if cutoff is None else cutoff.start_offset
            self._note_start(name, max(start, self.log_start(name)))


class ArchivedBackup(ArchivedDirectory, BackupSource):
    """A backup with its topics' archives. If the path is itself an archive, its last part takes the log's place."""

    @property
    def _includes_archives(self) -> bool:
        return self.is_archive or super()._includes_archives

    def _reopen_parts(self) -> None:
        super()._reopen_parts()
        if self._archive_parts:
            self._use(*self._location.open(self._archive_parts[-1]))


type LogSource = ArchivedBroker | ArchivedDirectory


def open_source(options: ReadOptions, columns: Collection[str] = COLUMN_NAMES) -> LogSource:
    """Create the source for the requested columns. It opens no file or connection until it is used."""
    if options.reads_backup:
        return ArchivedBackup(options, columns)
    return ArchivedBroker(options, columns) if options.path is None else ArchivedDirectory(options, columns)
