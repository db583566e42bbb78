"""The durability engine over a commit journal ("level 2"): one sync for a round, whatever it touches.

The bytes of a round are written to their segments and its documents aside, none of it synced. Then one record of the
journal takes all of it, and is synced: the round is committed, of all partitions or of none. Documents get their names
after that. What a power cut takes of it, the next start puts back from the journal (`journal_redo`), byte for byte.

Long runs of bytes would be written twice: they are synced in their segment instead, and the journal says which they
are. From time to time all that a file of the journal holds is synced in its place, and the file goes.

A round that need not be durable, or only syncs what others have written, is carried out on the plain files.
"""

import time
from collections.abc import Collection, Iterator, Sequence

import crc32c
from msgspec import Struct, field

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
    StorageRefused,
    Stored,
    SyncFailed,
    WriteOutcome,
)
from exactlog.storage.engines.round_files import RoundFiles, delta_log_of
from exactlog.storage.fault_points import JOURNAL_BEFORE_REMOVE, JOURNAL_BEFORE_SETTLE_SYNC
from exactlog.storage.fs.atomic_write import (
    SyncFailedError,
    publish_aside,
    remove_aside,
    sync_data,
    sync_file,
    sync_names,
    write_aside,
)
from exactlog.storage.fs.filesystem import Buffer, Filesystem
from exactlog.storage.fs.open_files import OpenFiles

DIRECT_BYTES_MIN = 64 * 1024
"""From here on, to sync the segment as well costs less than to write the bytes twice."""

JOURNAL_FILE_BYTES = 64 * 1024 * 1024
"""A file of that length is followed by another one: a start reads so much, and a little more."""

SYNCED_ONE_BY_ONE_MAX = 32
"""Of files; more of them are made durable with one flush of all that the file system has."""


class TouchedFiles(Struct):
    """What the rounds of one file of the journal have touched.

    Attributes:
        number: of the file; None while it is being written to.
        segments: the paths of segments.
        documents: the paths of delta commits.
        directories: those with new names in them.
    """

    number: int | None = None
    segments: dict[str, None] = field(default_factory=dict)
    commit_files: list[str] = field(default_factory=list)
    directories: dict[str, None] = field(default_factory=dict)


class JournalEngine:
    """Carries rounds out through a journal."""

    is_atomic_across_partitions = True

    def __init__(self, filesystem: Filesystem, open_files: OpenFiles, journal: CommitJournal) -> None:
        self._filesystem = filesystem
        self._open_files = open_files
        self._journal = journal
        self._files = RoundFiles(filesystem, open_files)
        self._plain = FilesEngine(filesystem, open_files)
        self._touched = TouchedFiles()
        self._carried_bytes = 0  # in the present file, of earlier ones
        self._unsynced_names: set[str] = set()
        """The directories in which a segment may have a name that is not durable."""
        self._sync_seconds: list[float] = []

    def close(self) -> None:
        """Waits for the threads to end."""
        self._plain.close()

    def take_sync_seconds(self) -> list[float]:
        taken, self._sync_seconds = self._sync_seconds, []
        return taken + self._plain.take_sync_seconds()

    @property
    def is_file_full(self) -> bool:
        """Whether the present file of the journal is as long as it should be."""
        return self._journal.size_bytes - self._carried_bytes >= JOURNAL_FILE_BYTES

    @property
    def is_file_empty(self) -> bool:
        """Whether no round has gone to the present file, but for what was kept of earlier files."""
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
        # Before it is in the journal: what is there is put in place by the next start, whoever has the name.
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
            reason = f"what belongs to it cannot be stored: {missing.reason}"
            outcomes = iter([StorageRefused(f"{write.name}: {reason}", 0) for write in accepted])
        else:
            outcomes = iter(self._commit(accepted, has_commit_files=True))
        return [next(outcomes) if foreign is None else foreign for foreign in foreign_versions]

    def _commit_with_retries(self, writes: Sequence[PartitionWrite]) -> list[WriteOutcome]:
        """Without writing into the journal once more what it has already: it would grow as long as a disk refuses."""
        retries = iter(self._plain.commit([write for write in writes if write.is_publish_retry]))
        others = iter(self.commit([write for write in writes if not write.is_publish_retry]))
        return [next(retries if write.is_publish_retry else others) for write in writes]

    # --- letting files of the journal go --------------------------------------------------------------------------

    def end_file(self) -> TouchedFiles | None:
        """Ends the present file; what its rounds have touched, None where there was no round. Between two rounds."""
        number = self._journal.end_file()
        if number is None:
            return None
        touched, self._touched = self._touched, TouchedFiles()
        touched.number = number
        self._carried_bytes = 0
        return touched

    def keep(self, journaled: JournaledRound, content: list[Buffer]) -> None:
        """Writes once more what a file holds of partitions that stand still, before it goes; between two rounds.

        Raises:
            SyncFailedError: whether it is durable is not known.
            OSError: it was not written, and nothing of it is left.
        """
        size_before = max(self._journal.size_bytes, HEADER_BYTES)
        self._journal.append(journaled, content)
        self._carried_bytes += self._journal.size_bytes - size_before

    def settle(self, touched: TouchedFiles) -> None:
        """Syncs all that a file of the journal holds in its place, and lets the file go.

        Beside later rounds; all bytes of the file must be named by delta commits, or have been kept (`keep`), and the
        files before it be gone.

        Raises:
            SyncFailedError: what is durable is not known.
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
            except FileNotFoundError:  # its topic was deleted
                continue
            except OSError as error:
                raise SyncFailedError(*error.args) from error

    def _sync(self, path: str, *, is_commit_file: bool) -> None:
        try:
            file = self._filesystem.open(path)
        except FileNotFoundError:  # removed, packed, or its topic was deleted: by who has seen to it
            return
        if is_commit_file:
            sync_file(file)
        else:
            sync_data(file)

    # --- a round --------------------------------------------------------------------------------------------------

    def _find_foreign_version(self, write: PartitionWrite) -> ForeignVersion | None:
        """The document of a stranger that has the name of one of these."""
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
                partitions, content = self._describe(accepted)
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

    def _write(self, write: PartitionWrite) -> StorageRefused | None:
        """Writes bytes and documents, not durably; why they were refused, where the rest of the round goes on alone.

        Raises:
            OSError: they were refused, and the rest must be too.
            SyncFailedError: what is there is not known.
        """
        try:
            self._files.write_bytes(write)
            for group in write.groups:
                commit = group.commit
                if commit is not None:
                    write_aside(self._filesystem, delta_log_of(write), commit.name, commit.content, durable=False)
        except OSError as error:
            if write.is_tied or isinstance(error, SyncFailedError):
                raise
            try:
                self._files.roll_back(write, write.groups)
            except OSError as second:
                raise SyncFailedError(f"cutting off a refused write failed: {second} (after {error})") from second
            return StorageRefused(f"{write.name}: {error}", 0)
        return None

    def _describe(self, writes: Sequence[PartitionWrite]) -> tuple[list[JournaledPartition], list[Buffer]]:
        """What goes into the journal; long runs of bytes are synced where they stand.

        Raises:
            SyncFailedError: whether such bytes are durable is not known.
        """
        partitions: list[JournaledPartition] = []
        content: list[Buffer] = []
        touched = self._touched
        for write in writes:
            direct = _find_direct_segments(write) if write.size_bytes >= DIRECT_BYTES_MIN else ()
            described, commits = [], []
            commit_files: list[Buffer] = []
            for group in write.groups:
                for segment in group.segments:
                    if not segment.buffers:  # only to be synced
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
                self._sync_direct_segments(write, direct)
            content += commit_files
            name = write.directory.rpartition("/")[2]
            partitions.append(JournaledPartition(name, write.topic_id, tuple(described), tuple(commits)))
        return partitions, content

    def _sync_direct_segments(self, write: PartitionWrite, direct: Collection[str]) -> None:
        """Syncs the segments that get a long run of bytes."""
        for path in direct:
            self._sync_segment(path)
        if write.directory in self._unsynced_names:  # also of a segment that an earlier round made
            sync_names(self._filesystem, write.directory)
            self._unsynced_names.remove(write.directory)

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
                publish_aside(self._filesystem, delta_log_of(write), commit.name, durable=False)
            except FileExistsError:
                foreign = self._files.check_existing_commit(write, commit)
                if foreign is not None:
                    return foreign
            except SyncFailedError as error:
                return SyncFailed(f"{write.name}, version {commit.version}: {error}")
            except OSError as error:  # it is committed, and nobody can see it: the next start would put it in place
                return self._defer_publication(write, position, error)
        return Stored()

    def _defer_publication(self, write: PartitionWrite, position: int, error: OSError) -> WriteOutcome:
        """The documents from a group on stay without a name, and nothing is left aside."""
        commits = [group.commit for group in write.groups[position:] if group.commit is not None]
        try:
            for commit in commits:
                remove_aside(self._filesystem, delta_log_of(write), commit.name)
        except OSError as second:
            return SyncFailed(f"{write.name}, version {commits[0].version}: {second} (after {error})")
        return PublishFailed(f"{write.name}, version {commits[0].version}: {error}", position)

    def _fail_round(self, writes: Sequence[PartitionWrite], error: OSError) -> list[WriteOutcome]:
        """None of the round is there: it is one."""
        try:
            for write in writes:
                self._files.roll_back(write, write.groups)
        except OSError as second:
            return [
                SyncFailed(f"{write.name}: cutting off a refused round failed: {second} (after {error})")
                for write in writes
            ]
        return [StorageRefused(f"{write.name}: {error}", 0) for write in writes]


def _has_bytes(write: PartitionWrite) -> bool:
    for group in write.groups:
        for segment in group.segments:
            if segment.buffers:
                return True
    return False


def _find_direct_segments(write: PartitionWrite) -> Collection[str]:
    """The paths of the segments that get a long run of bytes."""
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
