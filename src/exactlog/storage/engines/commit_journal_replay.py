"""Replays the commit journal at startup, restoring the data and commit files that a crash may have lost.

Data is rewritten to its segments and commit files are published, byte for byte as the rounds recorded them. Then
everything is synced. Replay is idempotent, so a crash during or after it is harmless. It does not restore files that
were removed, packed or vacuumed in the meantime, or data of deleted topics.

Data that no commit file covers yet is still committed. Replay reports where that data ends, and opening the partition
publishes a version for it. The commit journal files must be kept until every such partition has been opened.
"""

import logging
from collections.abc import Iterator
from functools import cached_property

import crc32c
from msgspec import Struct, field

from exactlog.core.deltalog.checkpoint_format import Checkpoint
from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JOURNAL_DIRECTORY,
    FoundRound,
    JournaledBytes,
    JournaledPartition,
    decode_file_header,
    parse_journal_name,
    print_journal_name,
)
from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.core.deltalog.commit_times_format import StoredTimes
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, parse_segment_file_name, print_commit_name
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.engines.commit_journal_reader import count_torn_bytes, read_rounds
from exactlog.storage.engines.commit_times_file import read_commit_times
from exactlog.storage.fault_points import JOURNAL_BEFORE_REDO_SYNC
from exactlog.storage.fs.atomic_write import publish_new, replace, sync_file, sync_names
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem

_logger = logging.getLogger(__name__)


class JournaledTail(Struct):
    """The result of replay for one partition.

    Attributes:
        ends: for each segment name, the position where its committed data in the commit journal ends.
        damage: the corruption that prevents opening the partition, or None.
    """

    ends: dict[str, int] = field(default_factory=dict)
    damage: str | None = None


class ReplayedCommitJournal(Struct):
    """The result of replaying a commit journal.

    Attributes:
        tails: the result for each partition directory name. A partition is removed when it has been opened.
        files: the numbers of the replayed files, in order.
        next_number: the number of the next file.
        next_sequence: the sequence number of the next round.
        times_file: the contents of `commit.times`.
        times: the ranges in that file and in the commit journal, by partition directory name and topic id.
        latest_ms: the latest time in either of them.
    """

    tails: dict[str, JournaledTail] = field(default_factory=dict)
    files: list[int] = field(default_factory=list)
    next_number: int = 1
    next_sequence: int = 1
    times_file: StoredTimes = field(default_factory=StoredTimes)
    times: dict[tuple[str, str], list[TimedRange]] = field(default_factory=dict)
    latest_ms: int = 0

    def add_time(self, directory: str, topic_id: str, timed: TimedRange) -> None:
        self.times.setdefault((directory, topic_id), []).append(timed)
        self.latest_ms = max(self.latest_ms, timed[2])


def replay_commit_journal(filesystem: Filesystem, root: str) -> ReplayedCommitJournal:
    """Replay the commit journal of a data directory, if it has one.

    Raises:
        DamageError: acknowledged rounds can no longer be read.
        OSError: a file could not be read or written.
    """
    replay = _Replay(filesystem, root)
    for found in replay.read():
        replay.apply(found)
    replay.sync()
    return replay.journal


def preview_commit_journal(overlay: OverlayFilesystem, root: str) -> ReplayedCommitJournal:
    """Replay into an overlay, which needs no syncs. A broker may be writing the directory. Raises as a replay does."""
    replay = _Replay(overlay, root, is_preview=True)
    for found in replay.read():
        replay.apply(found)
    return replay.journal


def remove_replayed_files(filesystem: Filesystem, root: str, journal: ReplayedCommitJournal) -> None:
    """Delete the replayed files. Each of their partitions must have been opened or carried over. This blocks.

    Raises:
        SyncFailedError: it is unknown whether a deletion is durable.
    """
    directory = f"{root}/{JOURNAL_DIRECTORY}"
    while journal.files:  # Oldest first, so that a crash leaves no gap.
        filesystem.remove(f"{directory}/{print_journal_name(journal.files[0])}")
        del journal.files[0]
        sync_names(filesystem, directory)


class _ReplayTarget:
    """A partition directory that the replayed rounds write to.

    Attributes:
        segments, commit_files: the paths that replay has written and must sync.
    """

    def __init__(self, directory: str, tail: JournaledTail, delta_log: DeltaLogFiles) -> None:
        self.directory = directory
        self.tail = tail
        self.delta_log = delta_log
        self.segments: dict[str, None] = {}
        self.commit_files: dict[str, None] = {}

    def has_removed(self, segment: str) -> bool:
        """Return whether a missing segment was removed on purpose. A checkpoint always records that first."""
        parsed, checkpoint = parse_segment_file_name(segment), self._checkpoint
        if parsed is None or checkpoint is None or parsed.base >= checkpoint.next_offset:
            return False
        return all(entry.name != segment for entry in checkpoint.segments)

    @cached_property
    def _checkpoint(self) -> Checkpoint | None:
        return self.delta_log.newest_checkpoint()

    @property
    def first_version(self) -> int:
        """The oldest remaining version. Older ones were vacuumed, not lost, because version 0 is synced at creation."""
        oldest_run = [run.first_version for run in self.delta_log.versions.runs[:1]]
        return min([*oldest_run, *self.delta_log.checkpoint_versions[-1:]])


class _Replay:
    def __init__(self, filesystem: Filesystem, root: str, *, is_preview: bool = False) -> None:
        stored = read_commit_times(filesystem, root)
        self.journal = ReplayedCommitJournal(times_file=stored, latest_ms=stored.latest_ms)
        for row in stored.rows:
            self.journal.add_time(*row)
        self._is_preview = is_preview
        self._filesystem = filesystem
        self._root = root
        self._targets: dict[tuple[str, str], _ReplayTarget | None] = {}
        self._expected_sequence: int | None = None
        """The sequence number of the next round, or None before the first file header is read."""

    # --- reading --------------------------------------------------------------------------------------------------

    def read(self) -> Iterator[FoundRound]:
        """Yield the rounds of all files, in order."""
        directory = f"{self._root}/{JOURNAL_DIRECTORY}"
        if not self._filesystem.exists(directory):
            return
        numbers = sorted(filter(None, map(parse_journal_name, self._filesystem.list_names(directory))))
        for number in numbers:
            path = f"{directory}/{print_journal_name(number)}"
            try:
                yield from self._read_file(path, number, is_last=number == numbers[-1])
            except DamageError as error:
                raise DamageError(f"{path}: {error}", hint=error.hint) from error
            self.journal.files.append(number)
            self.journal.next_number = number + 1
        if numbers:
            sync_names(self._filesystem, directory)

    def _read_file(self, path: str, number: int, *, is_last: bool) -> Iterator[FoundRound]:
        file = self._filesystem.open(path, read_only=True)
        size = file.size()
        try:
            header = decode_file_header(file.read_at(HEADER_BYTES, 0), number=number)
        except DecodeError as error:
            if size > HEADER_BYTES:
                raise DamageError(str(error), hint=RESTORE_WHOLE_BACKUP, needs_backup=True) from error
            return  # The header is synced before the first round is written, so the file has no rounds.
        if header.first_sequence != self._expected_sequence and self._expected_sequence is not None:
            raise DamageError(
                f"it starts at group commit {header.first_sequence}, so group commit {self._expected_sequence} is "
                "missing",
                hint=f"acknowledged writes are missing; {RESTORE_WHOLE_BACKUP}",
                needs_backup=True,
            )
        self._expected_sequence = header.first_sequence
        start, end, last = 0, HEADER_BYTES, None
        for found in read_rounds(file, size, header):
            if last is not None:
                yield last
            last = found
            self._expected_sequence = found.sequence + 1
            start, end = found.position, found.end
        self.journal.next_sequence = self._expected_sequence
        if is_last and not self._is_preview:
            self._resync_last_round(path, file.read_at(end - start, start), start)
        if last is not None:
            yield last
        if not self._is_preview and (torn := count_torn_bytes(file, end, size)):
            _logger.warning("%s: ignoring %d bytes of a write that was torn by a crash", path, torn)

    def _resync_last_round(self, path: str, last: bytes, start: int) -> None:
        """Make the last round durable, because the previous process may have been killed before syncing it.

        This must happen before the round is applied or followed by new ones. Otherwise a power cut could leave part of
        the round in the partitions and no record from which to complete it. The bytes are rewritten first, because
        after a failed sync the kernel treats the pages as clean although they are not on disk.
        """
        file = self._filesystem.open(path)
        file.write_at((last,), start)
        sync_file(file)

    # --- applying -------------------------------------------------------------------------------------------------

    def apply(self, found: FoundRound) -> None:
        """Restore one round in those of its partitions that still exist."""
        for partition, content in found.parts():
            if partition.timed is not None:
                self.journal.add_time(partition.directory, partition.topic_id, partition.timed)
            target = self._target_of(partition)
            if target is not None:
                self._apply_partition(target, partition, content)

    def _apply_partition(self, target: _ReplayTarget, partition: JournaledPartition, content: memoryview) -> None:
        for piece in partition.bytes:
            self._restore_bytes(target, piece, content[: piece.size] if piece.crc is None else None)
            content = content[piece.stored_size :]
        for commit in partition.commits:
            version, document = DeltaVersion(commit.version), bytes(content[: commit.size])
            try:
                self._restore_commit_file(target, version, document)
            except FileNotFoundError, FileExistsError:  # A broker has packed or published it since the listing.
                if not self._is_preview:
                    raise
                target.delta_log.list_names()
                self._restore_commit_file(target, version, document)
            content = content[commit.size :]

    def _target_of(self, partition: JournaledPartition) -> _ReplayTarget | None:
        """Return the directory to restore a partition's data in, or None if its topic was deleted."""
        key = partition.directory, partition.topic_id
        if key not in self._targets:
            self._targets[key] = self._find_target(*key)
        return self._targets[key]

    def _find_target(self, name: str, topic_id: str) -> _ReplayTarget | None:
        directory = f"{self._root}/{name}"
        if not self._filesystem.exists(directory):
            return None
        owner = find_owner(self._filesystem, directory)
        if owner is not None and str(owner) != topic_id:
            return None
        tail = self.journal.tails.setdefault(name, JournaledTail())
        if owner is None:
            tail.damage = (
                f"cannot replay the commit journal into {directory}: its topic id is unknown, because neither "
                "version 0 nor a checkpoint can be read"
            )
            return None
        return _ReplayTarget(directory, tail, DeltaLogFiles(self._filesystem, directory))

    def _restore_bytes(self, target: _ReplayTarget, piece: JournaledBytes, stored: memoryview | None) -> None:
        path, end = f"{target.directory}/{piece.segment}", piece.position + piece.size
        # Carried-over data can come after newer data, so the committed end must never move back.
        target.tail.ends[piece.segment] = max(end, target.tail.ends.get(piece.segment, 0))
        try:
            file = self._filesystem.open(path)
        except FileNotFoundError:  # Usually retention deleted it. If it is missing by mistake, recovery reports that.
            if stored is None or not piece.is_new or target.has_removed(piece.segment):
                return
            file = self._filesystem.open(path, create=True)
        if stored is not None:
            file.write_at((stored,), piece.position)
            target.segments[path] = None
        elif crc32c.crc32c(file.read_at(piece.size, piece.position)) != piece.crc:
            target.tail.damage = f"{path}, bytes {piece.position} to {end}: the CRC does not match the commit journal"

    def _restore_commit_file(self, target: _ReplayTarget, version: DeltaVersion, document: bytes) -> None:
        delta_log = target.delta_log
        name = print_commit_name(version)
        path = f"{delta_log.directory}/{name}"
        if version in delta_log.loose_versions:
            present = self._filesystem.read_file(path)
            if present != document:
                if _is_intact(present, path):
                    target.tail.damage = f"{path} differs from version {version} in the commit journal"
                    return
                replace(self._filesystem, delta_log.directory, name, document, durable=False)
            else:  # Rewrite the same bytes: after a failed sync, only dirty pages are synced again.
                self._filesystem.open(path).write_at((document,), 0)
            target.commit_files[path] = None
        elif version not in delta_log.versions and version > target.first_version and path not in target.commit_files:
            publish_new(self._filesystem, delta_log.directory, name, document, durable=False)
            target.commit_files[path] = None

    def sync(self) -> None:
        """Sync everything that was restored.

        Raises:
            SyncFailedError: it is unknown whether the restored data is durable.
        """
        JOURNAL_BEFORE_REDO_SYNC.reach()
        for target in self._targets.values():
            if target is None:
                continue
            for path in (*target.segments, *target.commit_files):
                sync_file(self._filesystem.open(path))
            if target.commit_files:
                sync_names(self._filesystem, f"{target.directory}/{DELTA_LOG_DIRECTORY}")
            if target.segments:
                sync_names(self._filesystem, target.directory)


def _is_intact(document: bytes, path: str) -> bool:
    """Return whether a commit file can be decoded. A power cut can leave it empty or partial."""
    try:
        decode_commit(document, path_hint=path)
    except DamageError:
        return False
    return True
