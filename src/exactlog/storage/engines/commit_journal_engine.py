"""The default durability engine: one commit journal sync for each round, however many partitions it touches.

A round has three steps:

1. Write the data to its segments, and the commit files under temporary names. Nothing is synced.
2. Append one record with all of it to the commit journal, and sync. This commits the round, atomically.
3. Give the commit files their final names.

After a power cut, startup restores the missing data from the commit journal (`commit_journal_replay`). A large write is
not copied into the commit journal: its segment is synced directly, and the record holds only its position and CRC.
These syncs run concurrently, and all of them end before the record is written. The cleaner periodically syncs the
partition files that a commit journal file covers, and deletes that file.

Writes that need not be durable, and writes that only sync, are passed to the files engine.
"""

import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

import crc32c
from msgspec import Struct

from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JournaledBytes,
    JournaledCommit,
    JournaledPartition,
    JournaledRound,
)
from exactlog.storage.engines.commit_journal import CommitJournal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import (
    CommitWrite,
    ForeignVersion,
    PartitionWrite,
    PublishFailed,
    SegmentWrite,
    Stored,
    SyncFailed,
    WriteFailed,
    WriteOutcome,
)
from exactlog.storage.engines.round_files import RoundFiles, delta_log_of
from exactlog.storage.fault_points import JOURNAL_BEFORE_REMOVE, JOURNAL_BEFORE_SETTLE_SYNC
from exactlog.storage.fs.atomic_write import (
    SyncFailedError,
    discard_temporary,
    publish_temporary,
    sync_data,
    sync_file,
    sync_names,
    write_temporary,
)
from exactlog.storage.fs.filesystem import Buffer, Filesystem
from exactlog.storage.fs.open_files import OpenFiles

DIRECT_BYTES_MIN = 64 * 1024
"""From this size on, an extra sync of the segment is cheaper than writing the data twice."""

JOURNAL_FILE_BYTES = 64 * 1024 * 1024
"""The size at which a new file is started. It roughly bounds how much a startup has to replay."""

SYNCED_ONE_BY_ONE_MAX = 32
"""Above this number of files, one sync of the whole file system replaces the individual syncs."""


class TouchedFiles(Struct):
    """The files that must be synced before one commit journal file can be deleted.

    Attributes:
        number: the number of the commit journal file, or None while it is the current one.
        segments: the paths of the segments that its rounds wrote to.
        commit_files: the paths of the commit files that its rounds published.
        directories: the directories that have new entries.
    """

    number: int | None = None
    segments: dict[str, None] = {}
    commit_files: list[str] = []
    directories: dict[str, None] = {}


class CommitJournalEngine:
    """Commits rounds through the commit journal."""

    is_atomic_across_partitions = True

    def __init__(self, filesystem: Filesystem, open_files: OpenFiles, journal: CommitJournal) -> None:
        self._filesystem = filesystem
        self._open_files = open_files
        self._journal = journal
        self._files = RoundFiles(filesystem, open_files)
        self._plain = FilesEngine(filesystem, open_files)
        self._touched = TouchedFiles()
        self._carried_bytes = 0  # Bytes in the current file that were carried over from earlier files.
        self._unsynced_names: set[str] = set()
        """Directories that may hold a segment whose directory entry is not durable.

        A directly synced write must sync these too. Replay can recreate a segment only from data that is in the commit
        journal, so a power cut would otherwise lose the segment together with the acknowledged write.
        """
        self._sync_seconds: list[float] = []

    def close(self) -> None:
        """Wait for the worker threads to exit."""
        self._plain.close()

    def take_sync_seconds(self) -> list[float]:
        taken, self._sync_seconds = self._sync_seconds, []
        return taken + self._plain.take_sync_seconds()

    @property
    def is_file_full(self) -> bool:
        """Whether the current commit journal file has reached its target size, not counting carried-over data."""
        return self._journal.size_bytes - self._carried_bytes >= JOURNAL_FILE_BYTES

    @property
    def is_file_empty(self) -> bool:
        """Whether the current file holds no round other than carried-over ones."""
        return self._journal.size_bytes - self._carried_bytes <= HEADER_BYTES

    def commit(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        has_commit_files = has_retries = False
        for write in writes:
            if not write.durable:
                return self._plain.commit(writes)
            has_retries = has_retries or write.is_publish_retry
            has_commit_files = has_commit_files or write.has_commit_files
        if not has_commit_files:
            has_bytes = any(map(_has_bytes, writes))
            return self._commit(writes, has_commit_files=False) if has_bytes else self._plain.commit(writes)
        if has_retries:
            return self._commit_with_retries(writes)
        # Check before the record is written. Replay would restore our commit file even if another writer owns the
        # version.
        foreign_versions = [self._find_foreign_version(write) for write in writes]
        if not any(foreign_versions):
            return self._commit(writes, has_commit_files=True)
        outcomes: Iterator[WriteOutcome]
        accepted = [write for write, foreign in zip(writes, foreign_versions, strict=True) if foreign is None]
        missing = next(
            (foreign for write, foreign in zip(writes, foreign_versions, strict=True) if foreign and write.is_tied),
            None,
        )
        if missing is not None:
            reason = f"another partition of the same group commit has a version conflict: {missing.reason}"
            outcomes = iter([WriteFailed(f"{write.name}: {reason}", 0) for write in accepted])
        else:
            outcomes = iter(self._commit(accepted, has_commit_files=True))
        return [next(outcomes) if foreign is None else foreign for foreign in foreign_versions]

    def _commit_with_retries(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        """Publish retried commit files directly. Logging them again would grow the commit journal with every retry."""
        retries = iter(self._plain.commit([write for write in writes if write.is_publish_retry]))
        others = iter(self.commit([write for write in writes if not write.is_publish_retry]))
        return [next(retries if write.is_publish_retry else others) for write in writes]

    # --- deleting commit journal files ----------------------------------------------------------------------------

    def end_file(self) -> TouchedFiles | None:
        """End the current file and return the files that it covers, or None if it has no round. Call between rounds."""
        number = self._journal.end_file()
        if number is None:
            return None
        touched, self._touched = self._touched, TouchedFiles()
        touched.number = number
        self._carried_bytes = 0
        return touched

    def keep(self, journaled: JournaledRound, content: list[Buffer]) -> None:
        """Append carried-over data of stalled partitions to the current file. Call between rounds.

        Raises:
            SyncFailedError: it is unknown whether the record is durable.
            OSError: the record was not written, and no part of it remains.
        """
        size_before = max(self._journal.size_bytes, HEADER_BYTES)
        self._journal.append(journaled, content)
        self._carried_bytes += self._journal.size_bytes - size_before

    def settle(self, touched: TouchedFiles) -> None:
        """Sync the files that an ended commit journal file covers, then delete it. Rounds may run concurrently.

        All data in the file must be covered by published versions or carried over with `keep`, and all earlier files
        must be deleted.

        Raises:
            SyncFailedError: it is unknown what is durable.
        """
        JOURNAL_BEFORE_SETTLE_SYNC.reach()
        if len(touched.segments) + len(touched.commit_files) > SYNCED_ONE_BY_ONE_MAX:
            self._journal.sync_all()
        else:
            self._sync_each(touched)
        JOURNAL_BEFORE_REMOVE.reach()
        assert touched.number is not None
        self._journal.remove_file(touched.number)

    def _sync_each(self, touched: TouchedFiles) -> None:
        for path in touched.segments:
            self._sync(path, is_commit_file=False)
        for path in touched.commit_files:
            self._sync(path, is_commit_file=True)
        for directory in touched.directories:
            try:
                self._filesystem.sync_directory(directory)
            except FileNotFoundError:  # The file or its topic was deleted, and the code that did so made that durable.
                continue
            except OSError as error:
                raise SyncFailedError(*error.args) from error

    def _sync(self, path: str, *, is_commit_file: bool) -> None:
        try:
            file = self._filesystem.open(path)
        except FileNotFoundError:  # The file or its topic was deleted, and the code that did so made that durable.
            return
        if is_commit_file:
            sync_file(file)
        else:
            sync_data(file)

    # --- one round ------------------------------------------------------------------------------------------------

    def _find_foreign_version(self, write: PartitionWrite) -> ForeignVersion | None:
        """Return the conflict if another writer has published one of the versions of this write."""
        for group in write.groups:
            commit = group.commit
            if commit is not None and self._filesystem.exists(f"{delta_log_of(write)}/{commit.name}"):
                foreign = self._files.check_existing_commit(write, commit)
                if foreign is not None:
                    return foreign
        return None

    def _commit(self, writes: Sequence[PartitionWrite], *, has_commit_files: bool) -> list[WriteOutcome]:
        try:
            errors = [self._write(write) for write in writes]
            accepted = writes
            if any(errors):
                accepted = [write for write, error_outcome in zip(writes, errors, strict=True) if error_outcome is None]
            if accepted:
                partitions, content, direct = self._describe(accepted)
                if direct:
                    self._sync_directly(direct)
                began = time.perf_counter()
                self._journal.append(JournaledRound(tuple(partitions)), content)
                self._sync_seconds.append(time.perf_counter() - began)
        except SyncFailedError as error:
            return [SyncFailed(f"{write.name}: the commit journal: {error}") for write in writes]
        except OSError as error:
            return self._fail_round(writes, error)
        if not has_commit_files:
            return [error_outcome or Stored() for error_outcome in errors]
        return [
            error_outcome or self._publish_commit_files(write)
            for write, error_outcome in zip(writes, errors, strict=True)
        ]

    def _write(self, write: PartitionWrite) -> WriteFailed | None:
        """Write data and temporary commit files without syncing. Return an outcome if only this write failed.

        Raises:
            OSError: a tied write failed, so the whole round must fail.
            SyncFailedError: the state of the files is unknown.
        """
        try:
            self._files.write_bytes(write)
            for group in write.groups:
                commit = group.commit
                if commit is not None:
                    write_temporary(self._filesystem, delta_log_of(write), commit.name, commit.content, durable=False)
        except OSError as error:
            if write.is_tied or isinstance(error, SyncFailedError):
                raise
            try:
                self._files.roll_back(write, write.groups)
            except OSError as second:
                raise SyncFailedError(f"cannot roll back a failed write: {second} (after {error})") from second
            return WriteFailed(f"{write.name}: {error}", 0)
        return None

    def _describe(
        self, writes: Sequence[PartitionWrite]
    ) -> tuple[list[JournaledPartition], list[Buffer], dict[str, Collection[str]]]:
        """Build the commit journal record of a round. Also return the segments of its large writes, by directory."""
        partitions: list[JournaledPartition] = []
        content: list[Buffer] = []
        direct_by_directory: dict[str, Collection[str]] = {}
        touched = self._touched
        for write in writes:
            direct = _find_direct_segments(write) if write.size_bytes >= DIRECT_BYTES_MIN else ()
            described, commits = [], []
            commit_files: list[Buffer] = []
            for group in write.groups:
                for segment in group.segments:
                    if not segment.buffers:  # A sync-only write has no data.
                        continue
                    touched.segments[segment.path] = None
                    if segment.is_new:
                        touched.directories[write.directory] = None
                        self._unsynced_names.add(write.directory)
                    is_direct = segment.path in direct
                    described.append(_describe_bytes(segment, is_direct=is_direct))
                    if not is_direct:
                        content += segment.buffers
                if group.commit is not None:
                    commits.append(self._describe_commit(write, group.commit))
                    commit_files.append(group.commit.content)
            if direct:
                direct_by_directory[write.directory] = direct
            content += commit_files
            name = write.directory.rpartition("/")[2]
            partitions.append(JournaledPartition(name, write.topic_id, tuple(described), tuple(commits), write.timed))
        return partitions, content, direct_by_directory

    def _sync_directly(self, segments_by_directory: Mapping[str, Collection[str]]) -> None:
        """Sync the segments of a round's large writes, all partitions concurrently.

        Raises:
            SyncFailedError: it is unknown whether a large write is durable.
        """
        sync = partial(self._sync_partition, segments_by_directory)
        self._plain.run_concurrently(sync, list(segments_by_directory))
        self._unsynced_names.difference_update(segments_by_directory)

    def _sync_partition(self, segments_by_directory: Mapping[str, Collection[str]], directory: str) -> None:
        for path in segments_by_directory[directory]:
            self._sync_segment(path)
        if directory in self._unsynced_names:  # An earlier round may have created the segment.
            sync_names(self._filesystem, directory)

    def _describe_commit(self, write: PartitionWrite, commit: CommitWrite) -> JournaledCommit:
        delta_log = delta_log_of(write)
        self._touched.commit_files.append(f"{delta_log}/{commit.name}")
        self._touched.directories[delta_log] = None
        return JournaledCommit(commit.version, len(commit.content))

    def _sync_segment(self, path: str) -> None:
        try:
            self._open_files.get(path).sync_data()
        except OSError as error:
            raise SyncFailedError(*error.args) from error

    def _publish_commit_files(self, write: PartitionWrite) -> WriteOutcome:
        for position, group in enumerate(write.groups):
            commit = group.commit
            if commit is None:
                continue
            try:
                publish_temporary(self._filesystem, delta_log_of(write), commit.name, durable=False)
            except FileExistsError:
                foreign = self._files.check_existing_commit(write, commit)
                if foreign is not None:
                    return foreign
            except SyncFailedError as error:
                return SyncFailed(f"{write.name}, version {commit.version}: {error}")
            except OSError as error:  # The version is committed but not visible yet. Replay would publish it.
                return self._defer_publication(write, position, error)
        return Stored()

    def _defer_publication(self, write: PartitionWrite, position: int, error: OSError) -> WriteOutcome:
        """Remove the temporary commit files from group `position` on, and report that they must be retried."""
        commits = [group.commit for group in write.groups[position:] if group.commit is not None]
        try:
            for commit in commits:
                discard_temporary(self._filesystem, delta_log_of(write), commit.name)
        except OSError as second:
            return SyncFailed(f"{write.name}, version {commits[0].version}: {second} (after {error})")
        return PublishFailed(f"{write.name}, version {commits[0].version}: {error}", position)

    def _fail_round(self, writes: Sequence[PartitionWrite], error: OSError) -> list[WriteOutcome]:
        """Roll back every write of the round."""
        try:
            for write in writes:
                self._files.roll_back(write, write.groups)
        except OSError as second:
            return [
                SyncFailed(f"{write.name}: cannot roll back a failed group commit: {second} (after {error})")
                for write in writes
            ]
        return [WriteFailed(f"{write.name}: {error}", 0) for write in writes]


def _has_bytes(write: PartitionWrite) -> bool:
    for group in write.groups:
        for segment in group.segments:
            if segment.buffers:
                return True
    return False


def _find_direct_segments(write: PartitionWrite) -> Collection[str]:
    """Return the paths of the segments that get a write of at least `DIRECT_BYTES_MIN`."""
    segments = [segment for group in write.groups for segment in group.segments]
    return {segment.path for segment in segments if segment.size_bytes >= DIRECT_BYTES_MIN}


def _describe_bytes(segment: SegmentWrite, *, is_direct: bool) -> JournaledBytes:
    crc = _crc(segment) if is_direct else None
    name = segment.path.rpartition("/")[2]
    return JournaledBytes(name, segment.position, segment.size_bytes, segment.is_new, crc)


def _crc(segment: SegmentWrite) -> int:
    crc = 0
    for buffer in segment.buffers:
        crc = crc32c.crc32c(buffer, crc)
    return crc
