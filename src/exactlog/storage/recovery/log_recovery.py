"""Recovers a partition from disk into a log that can be read and appended to.

The newest usable checkpoint provides the table, the producer state and the indexes up to its version. Later delta
commits are replayed in order: their bytes are checked against `data_crc`, and their batch headers update the producer
state and the indexes. The result equals a full replay from version 0, which is what happens if there is no checkpoint.
If that result cannot be reached, recovery fails with an error that names the partition, version and file.

What happens to bytes after the last version depends on how they were written:

- In flush mode `commit` they were never acknowledged, and are truncated.
- Batches that the commit journal holds were acknowledged. They are adopted as a new version and must all be present.
- In flush modes `interval` and `none`, a power cut may have lost unsynced pages and names. Trailing versions whose
  commit file or bytes were lost are dropped, and valid batches after the last version are adopted, each with a warning.
  Corruption that a power cut cannot explain is still an error.
"""

import logging
from collections.abc import Mapping, Sequence
from types import MappingProxyType

import crc32c
import msgspec
from msgspec import UNSET, Struct

from exactlog.core.deltalog.checkpoint_format import Checkpoint
from exactlog.core.deltalog.checkpoint_policy import LastCheckpoint
from exactlog.core.deltalog.commit_format import DecodedCommit, DeltaCommit, decode_commit
from exactlog.core.deltalog.log_path import parse_segment_file_name, print_commit_name, print_temporary_name
from exactlog.core.deltalog.table_segments import rewrite_segments
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.log.producer_state import ProducerStates
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch, Offset
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.producer_entries import producers_of
from exactlog.storage.fault_points import RECOVERY_AFTER_TRUNCATE, RECOVERY_BEFORE_TRUNCATE
from exactlog.storage.fs.atomic_write import publish_again, publish_new, sync_names
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.recovery.checkpoint_choice import choose_checkpoint
from exactlog.storage.recovery.partition_history import RESTORE_BYTES, RESTORE_COMMIT, PartitionHistory
from exactlog.storage.recovery.stray_files import remove_stray_files, remove_temporary
from exactlog.storage.segments.aborted_transactions import rebuild_aborted
from exactlog.storage.segments.batch_scan import (
    LocatedBatch,
    UnusableBytesError,
    check_added_bytes,
    find_valid_tail,
    marker_of,
    walk_added_bytes,
)
from exactlog.storage.segments.segment import Segment, SegmentFiles
from exactlog.storage.settings import FlushMode, recorded_flush_mode

_logger = logging.getLogger(__name__)


class RecoveredLog(Struct):
    """The state of a partition after recovery."""

    table: TableState
    producers: ProducerStates
    segments: list[Segment]
    """Sorted by base offset. Empty if the partition has no records yet."""
    last_checkpoint: LastCheckpoint | None
    commit_bytes_since_checkpoint: int
    adopted: list[WriteGroup]
    """Valid batches after the last version, from the commit journal or from flush modes `interval` and `none`.

    The producer state and the indexes include them, but the table does not. The caller must publish a version for them.
    """
    adopted_crc: int
    delta_log: DeltaLogFiles
    """The listing of `_delta_log` after recovery."""
    adopted_leader_epoch: LeaderEpoch = LeaderEpoch(-1)
    """The leader epoch of the newest adopted batch, which the new version must use. -1 if nothing was adopted."""
    checkpoint_version: DeltaVersion | None = None
    """The checkpoint that recovery started from, or None after a full replay."""
    removed_files: list[str] = msgspec.field(default_factory=list)
    """Segment files that are no longer in the table. They are deleted once no checkpoint can need them."""
    replayed_versions: int = 0
    replayed_bytes: int = 0
    """The size of the batches that the replayed versions added. Recovery read all of them."""


def recover(
    filesystem: Filesystem,
    files: SegmentFiles,
    directory: str,
    *,
    name: str,
    boot_epoch: LeaderEpoch | None,
    journaled: Mapping[str, int] = MappingProxyType({}),
) -> RecoveredLog:
    """Recover a partition for writing, and remove everything on disk after its end.

    Args:
        name: the partition's name in messages.
        journaled: for each segment name, the end position of the bytes that the commit journal has acknowledged. These
            bytes must be present, and are adopted if no version includes them.
        boot_epoch: the leader epoch of the first startup since the machine booted, or None if unknown. In flush modes
            `interval` and `none` a power cut may have lost bytes that a checkpoint covers, so all batches of a
            checkpoint from an earlier epoch are checked.

    Raises:
        DamageError: opening the partition would lose acknowledged records.
        OSError: a file could not be read or written.
    """
    try:
        history = PartitionHistory(filesystem, directory, name=name)
        recovery = _Recovery(filesystem, files, history, journaled)
        checkpoint = choose_checkpoint(history, files, boot_epoch=boot_epoch)
        if checkpoint is not None:
            recovery.start_from(checkpoint)
            if boot_epoch is None or checkpoint.leader_epoch < boot_epoch:
                recovery.remove_torn_commits()
        recovery.replay_commits()
        recovery.finish_publications()
        recovery.repeat_last_publication()
        recovery.adopt_tail()
        recovery.repair_aborted_indexes()
        recovery.repair_indexes()
        recovery.remove_uncommitted()
        recovery.sync_delta_log()
    except DamageError as error:
        if str(error).startswith(f"{name}: ") and error.hint:
            raise
        hint = error.hint or f"run `exactlog log verify {directory}` for details"
        raise DamageError(f"{name}: {error}", hint=hint) from error
    return recovery.log


class _Added(Struct, frozen=True):
    """The data that a version adds: appended batches, or compacted segments that replace others."""

    batches: Sequence[LocatedBatch]
    segments: Sequence[Segment]

    @property
    def size_bytes(self) -> int:
        batches = sum(batch.header.size_bytes for batch in self.batches)
        return batches + sum(segment.size for segment in self.segments)


class _Recovery:
    def __init__(
        self, filesystem: Filesystem, files: SegmentFiles, history: PartitionHistory, journaled: Mapping[str, int]
    ) -> None:
        self._filesystem = filesystem
        self._journaled = journaled
        self._files = files
        self._history = history
        self._directory = history.directory
        self._name = history.name
        self._delta_log = history.delta_log
        self.log = RecoveredLog(TableState(table=history.name), ProducerStates(), [], None, 0, [], 0, history.delta_log)
        self._tail_epoch_max: LeaderEpoch | None = None
        """The leader epoch of a dropped commit. It bounds the epochs of adopted batches, which no CRC covers."""
        self._rewritten: set[Segment] = set()

    @property
    def _is_lenient(self) -> bool:
        """Whether the next version was written without syncs, so that a power cut may have lost it."""
        metadata = self.log.table.metadata
        return metadata is not None and recorded_flush_mode(metadata) is not FlushMode.COMMIT

    def start_from(self, checkpoint: Checkpoint) -> None:
        """Load the state of a checkpoint."""
        self.log.table = TableState.from_checkpoint(checkpoint, table=self._name)
        self.log.producers = producers_of(checkpoint)
        self.log.segments = [self._files.attach(self._directory, entry) for entry in checkpoint.segments]
        self.log.checkpoint_version = checkpoint.version
        self.log.last_checkpoint = LastCheckpoint(
            written_ms=parse_timestamp(checkpoint.timestamp),
            size_bytes=self._delta_log.checkpoint_size(checkpoint.version),
        )

    # --- versions -----------------------------------------------------------------------------------------------

    def remove_torn_commits(self) -> None:
        """Remove the commit files up to the checkpoint that a power cut has torn, in flush modes `interval` and `none`.

        Recovery does not need them. Packing and expiry continue after a missing version, but never pass a corrupt one.
        """
        if not self._is_lenient:
            return
        covered = sorted(each for each in self._delta_log.loose_versions if 0 < each <= self.log.table.version)
        torn = [version for version in covered if self._history.is_torn(version)]
        for version in torn:
            self._filesystem.remove(self._history.path_of(version))
        if torn:
            _logger.warning(
                "%s: a power cut tore %d commit files, so the versions up to %d are lost, but not their records",
                self._name,
                len(torn),
                torn[-1],
            )
            self._delta_log.list_names()

    def replay_commits(self) -> None:
        """Replay the delta commits after the checkpoint, checking their bytes and batches."""
        version, newest = DeltaVersion(self.log.table.version + 1), self._delta_log.newest_version
        while version <= newest:
            try:
                decoded, size = self._delta_log.read_commit(version)
            except DamageError as error:
                self._handle_corrupt_commit(version, error)
                return
            self._check_history(decoded)
            try:
                added = self._check_bytes(decoded.commit)
            except UnusableBytesError as error:
                self._handle_unusable_bytes(decoded.commit, error)
                return
            self._apply_version(decoded, added)
            self.log.commit_bytes_since_checkpoint += size
            version = DeltaVersion(version + 1)

    def finish_publications(self) -> None:
        """Publish temporary commit files whose bytes are intact. Applies to flush modes `interval` and `none`.

        This is better than adopting the batches, because a commit file also records idempotency keys and origin
        sequences.
        """
        version = DeltaVersion(self.log.table.version + 1)
        while self._is_lenient and version not in self._delta_log.versions:
            name = print_commit_name(version)
            temporary = f"{self._delta_log.directory}/{print_temporary_name(name)}"
            if not self._filesystem.exists(temporary):
                return
            document = self._filesystem.read_file(temporary)
            try:
                decoded = decode_commit(document, path_hint=f"{self._delta_log.directory}/{name}")
                self.log.table.check_follows(decoded.commit)
                added = self._check_bytes(decoded.commit)
            except (UnusableBytesError, DamageError) as error:
                _logger.warning("%s: dropping unpublished version %d: %s", self._name, version, error)
                return
            self._apply_version(decoded, added)
            publish_new(self._filesystem, self._delta_log.directory, name, document, durable=False)
            self._delta_log.temporary_names.remove(print_temporary_name(name))
            _logger.warning(
                "%s: published version %d, which the previous run had left unpublished", self._name, version
            )
            self.log.commit_bytes_since_checkpoint += len(document)
            version = DeltaVersion(version + 1)

    def repeat_last_publication(self) -> None:
        """Publish the newest version again if its temporary name remains, which a failed directory sync leaves."""
        name = print_commit_name(self.log.table.version)
        is_published = self.log.table.version in self._delta_log.loose_versions
        if is_published and not self._is_lenient and print_temporary_name(name) in self._delta_log.temporary_names:
            publish_again(self._filesystem, self._delta_log.directory, name)
            self._delta_log.temporary_names.remove(print_temporary_name(name))

    def _check_history(self, decoded: DecodedCommit) -> None:
        commit = decoded.commit
        try:
            self.log.table.check_follows(commit)
        except DamageError as error:
            raise self._history.broken_history(commit.version, error) from error
        mismatch = None if commit.metadata is UNSET else self._history.find_mismatch(commit.metadata)
        if mismatch is not None:
            path = self._history.path_of(commit.version)
            raise self._history.version_error(commit.version, f"{path}: {mismatch}", hint=RESTORE_COMMIT)

    def _check_bytes(self, commit: DeltaCommit) -> _Added:
        """Return the data that a version adds, after checking it against the commit.

        Raises:
            UnusableBytesError: the data is missing or corrupt. The message names the file.
            DamageError: the version does not apply to this table.
        """
        if not commit.is_rewriting:
            return _Added(check_added_bytes(self._files, self._directory, commit), ())
        try:
            rewrite_segments(self.log.table.segments, commit.operations)
        except DamageError as error:
            damage = DamageError(f"{self._name}: delta version {commit.version} does not follow: {error}")
            raise self._history.broken_history(commit.version, damage) from error
        bases = {operation.segment: operation.offset_start for operation in commit.operations}
        segments: list[Segment] = []
        for batch in walk_added_bytes(self._files, self._directory, commit):  # lazily: it may be the whole partition
            if not segments or segments[-1].name != batch.segment:
                base_offset = bases[batch.segment]
                segments.append(self._files.named(self._directory, batch.segment, base_offset=base_offset))
            segments[-1].on_appended((batch.header,), batch.position)
        return _Added((), segments)

    def _apply_version(self, decoded: DecodedCommit, added: _Added) -> None:
        """Apply a version whose bytes have been checked."""
        commit = decoded.commit
        try:
            self.log.table.replay(decoded)
        except DamageError as error:
            raise self._history.broken_history(commit.version, error) from error
        self.log.replayed_versions += 1
        self.log.replayed_bytes += added.size_bytes
        if commit.is_rewriting:
            self._rewrite(added.segments)
            return
        removed = {operation.segment for operation in commit.operations if operation.type == "remove"}
        if removed:
            self.log.segments = [segment for segment in self.log.segments if segment.name not in removed]
        for batch in added.batches:
            segment = None
            if batch.segment not in removed:
                segment = self._segment_of(batch)
                segment.on_appended((batch.header,), batch.position)
            self._follow_producer(batch.header, batch.marker, segment)

    def _rewrite(self, added: Sequence[Segment]) -> None:
        """Swap in the segments of a compaction. The producer state already reflects their batches."""
        for segment in added:
            self._seal(segment)
        self._rewritten.update(added)
        segments = {segment.name: segment for segment in (*self.log.segments, *added)}
        self.log.segments = [segments[entry.name] for entry in self.log.table.segments]

    def _handle_corrupt_commit(self, version: DeltaVersion, error: DamageError) -> None:
        if not self._is_lenient or not self._history.may_be_lost(version):
            raise self._history.version_error(
                version, str(error), hint=error.hint or RESTORE_COMMIT, needs_backup=not error.hint
            ) from error
        self._drop_from(version, str(error))

    def _handle_unusable_bytes(self, commit: DeltaCommit, error: UnusableBytesError) -> None:
        version = commit.version
        removals = {} if error.missing_segment is None else self._history.find_removals(version)
        removed_by = removals.get(error.missing_segment or "")
        if removed_by is not None:
            raise self._history.removed_bytes(version, str(error), removed_by=removed_by) from error
        if not self._is_lenient:
            raise self._history.version_error(version, str(error), hint=RESTORE_BYTES) from error
        self._drop_from(version, str(error))
        self._tail_epoch_max = commit.leader_epoch

    def _drop_from(self, version: DeltaVersion, reason: str) -> None:
        """Drop `version` and all later ones. Fails if the remaining table needs a segment that they removed."""
        for segment in self.log.segments:
            if not self._filesystem.exists(segment.path):
                removed_by = self._history.find_removals(version)[segment.name]
                raise self._history.removed_bytes(version, f"{segment.path} is missing", removed_by=removed_by)
        newest = self._delta_log.newest_version
        _logger.warning("%s: dropping versions %d to %d: %s", self._name, version, newest, reason)
        self._delta_log.remove_from(version)

    # --- bytes after the last version -----------------------------------------------------------------------------

    def adopt_tail(self) -> None:
        """Adopt the batches after the last version, whose commit file was never written.

        In flush modes `interval` and `none`, all valid batches are adopted. Otherwise only those in the commit journal
        are.
        """
        if not self._is_lenient and not self._journaled:
            return
        next_offset = self.log.table.next_offset
        segment = (
            self.log.segments[-1] if self.log.segments else self._files.new(self._directory, base_offset=next_offset)
        )
        while self._filesystem.exists(segment.path):
            group = self._adopt(segment, next_offset)
            next_offset = Offset(group.end_offset)
            following = self._files.new(self._directory, base_offset=next_offset)
            # With a commit journal, extra bytes do not end the log: a power cut can bring back a rejected group commit.
            is_torn = self._is_lenient and segment.size < self._filesystem.file_size(segment.path)
            if is_torn or following.name == segment.name:
                break
            segment = following
        if self.log.adopted:
            first, last = self.log.adopted[0].base_offset, self.log.adopted[-1].end_offset - 1
            level = logging.WARNING if self._is_lenient else logging.INFO
            _logger.log(
                level, "%s: recovered offsets %d to %d, which had no delta version yet", self._name, first, last
            )
        self._check_journaled(next_offset)

    def _check_journaled(self, end_offset: Offset) -> None:
        """Check that all bytes acknowledged by the commit journal are present, except in segments removed since."""
        sizes = {segment.name: segment.size for segment in self.log.segments}
        for name, end in self._journaled.items():
            parsed = parse_segment_file_name(name)
            is_due = name in sizes or parsed is None or parsed.base >= end_offset
            if is_due and sizes.get(name, 0) < end:
                raise DamageError(
                    f"{self._name}: {self._directory}/{name} has {sizes.get(name, 0)} valid bytes, but the "
                    f"commit journal has acknowledged {end}",
                    hint=RESTORE_BYTES,
                    needs_backup=True,
                )

    def _adopt(self, segment: Segment, next_offset: Offset) -> WriteGroup:
        """Adopt the valid batches after the end of a segment, and return them as a group, which may be empty."""
        group = WriteGroup(segment, position=segment.size, base_offset=next_offset)
        leader_epoch = max(self.log.table.leader_epoch, self.log.adopted_leader_epoch)
        file = self._files.open(segment.path)
        for found in find_valid_tail(file, segment.size, next_offset=next_offset, leader_epoch=leader_epoch):
            if self._tail_epoch_max is not None and found.header.leader_epoch > self._tail_epoch_max:
                break
            if not self._is_lenient and found.position + found.header.size_bytes > self._journaled.get(segment.name, 0):
                break
            try:
                marker = marker_of(found)
            except DecodeError:
                break
            if group.size == group.position == 0:
                self._begin_segment(segment)
            group.add(found.header, found.content, None)
            group.buffers.clear()  # the bytes are already on disk
            segment.on_appended((found.header,), found.position)
            self._follow_producer(found.header, marker, segment)
            group.first_undecided_offset = self.log.producers.first_undecided_offset
            self.log.adopted_crc = crc32c.crc32c(found.content, self.log.adopted_crc)
            self.log.adopted_leader_epoch = found.header.leader_epoch
        if group.size:
            self.log.adopted.append(group)
        return group

    def repair_aborted_indexes(self) -> None:
        """Rebuild the aborted-transaction indexes that do not match the checkpoint or whose segment was compacted."""
        segments = self.log.segments
        damaged = [segment for segment in segments if segment in self._rewritten or not segment.aborted.is_good()]
        rebuild_aborted(segments, damaged)
        for segment in damaged:
            if segment not in self._rewritten:
                _logger.warning("%s: rebuilt the index of aborted transactions", segment.path)
            segment.aborted.rewrite_file(self._filesystem, is_sealed=segment is not segments[-1])

    def repair_indexes(self) -> None:
        """Rebuild the offset and time indexes that are lost, so that no read has to do that on the event loop."""
        for segment in self.log.segments:
            try:
                segment.check_index()
                self._save_index(segment)
            except (DamageError, OSError) as error:  # Reads need no saved index, and report a corrupt segment.
                raise_if_interrupt(error)
                _logger.warning("%s: cannot repair the index files: %s", segment.path, error)

    def _save_index(self, segment: Segment) -> None:
        segment.save_rebuilt_index(is_sealed=segment.is_rewritten or segment is not self.log.segments[-1])

    def remove_uncommitted(self) -> None:
        """Remove torn or unacknowledged bytes after the end, segments of no version, and temporary files."""
        segments = self.log.segments
        self.log.removed_files = remove_stray_files(
            self._files,
            self._directory,
            segments=[segment.name for segment in segments],
            end_offset=segments[-1].next_offset if segments else self.log.table.next_offset,
        )
        for name in self._delta_log.temporary_names:
            remove_temporary(self._filesystem, f"{self._delta_log.directory}/{name}")
        if not segments:
            return
        active = segments[-1]
        active.aborted.cut_file(self._filesystem)
        surplus = self._filesystem.file_size(active.path) - active.size
        if surplus > 0:
            _logger.warning("%s: truncating %d bytes of uncommitted data from %s", self._name, surplus, active.name)
            RECOVERY_BEFORE_TRUNCATE.reach()
            active.truncate_file()
            RECOVERY_AFTER_TRUNCATE.reach()

    def sync_delta_log(self) -> None:
        """Sync the `_delta_log` directory, because a killed process may have left the newest version's name unsynced.

        That version is served from now on, and a retry with its idempotency key is acknowledged as committed.
        """
        if not self._is_lenient:
            sync_names(self._filesystem, self._delta_log.directory)

    # --- one batch ----------------------------------------------------------------------------------------------

    def _segment_of(self, batch: LocatedBatch) -> Segment:
        if not self.log.segments or self.log.segments[-1].name != batch.segment:
            base_offset = batch.header.base_offset
            self._begin_segment(self._files.named(self._directory, batch.segment, base_offset=base_offset))
        return self.log.segments[-1]

    def _begin_segment(self, segment: Segment) -> None:
        """Seal the current last segment and add a new one."""
        if self.log.segments:
            self._seal(self.log.segments[-1])
        self.log.segments.append(segment)

    def _seal(self, segment: Segment) -> None:
        segment.seal_now()

    def _follow_producer(self, header: BatchHeader, marker: TransactionMarker | None, segment: Segment | None) -> None:
        """Apply a batch to the producer state, and to its segment's aborted index unless the segment was removed."""
        if not header.is_control:
            self.log.producers.replay(header)
        elif marker is not None:
            _, aborted = self.log.producers.replay_marker(header, marker)
            if aborted is not None and segment is not None:
                segment.aborted.append(aborted)


type NewVersions = Sequence[tuple[DecodedCommit, _Added]]


class PublishedLog(_Recovery):
    """Follows the versions that another writer publishes in flush mode `commit`. It never writes.

    Loading is a recovery that stops at the newest version. Index rows after the checkpoint stay in memory, so the
    caller should load a new object now and then.

    Raises:
        DamageError, OSError: the partition is corrupt, or the writer removed a file that was about to be read.
    """

    def __init__(self, filesystem: Filesystem, files: SegmentFiles, directory: str, *, name: str) -> None:
        history = PartitionHistory(filesystem, directory, name=name)
        super().__init__(filesystem, files, history, {})
        checkpoint = choose_checkpoint(history, files, boot_epoch=None)
        if checkpoint is not None:
            self.start_from(checkpoint)
        self.replay_commits()
        segments = self.log.segments
        rebuild_aborted(segments, [each for each in segments if each in self._rewritten or not each.aborted.is_good()])
        self.repair_indexes()

    def read_new(self, *, versions_max: int) -> NewVersions | None:
        """Read the next versions for `apply`. This changes nothing that readers use, so any thread may call it.

        Returns:
            The versions, or None if one of them replaces segments. The log must then be loaded again.
        """
        found: list[tuple[DecodedCommit, _Added]] = []
        while len(found) < versions_max:
            decoded = self._delta_log.read_next(DeltaVersion(self.log.table.version + len(found) + 1))
            if decoded is None:
                break
            if decoded.commit.is_rewriting:
                return None
            try:
                found.append((decoded, self._check_bytes(decoded.commit)))
            except UnusableBytesError as error:
                raise self._history.version_error(decoded.commit.version, str(error), hint=RESTORE_BYTES) from error
        return found

    def apply(self, versions: NewVersions) -> None:
        """Advance `log` by the result of `read_new`. After an error, the log must be loaded again."""
        for decoded, added in versions:
            self._apply_version(decoded, added)

    @property
    def _is_lenient(self) -> bool:
        return False

    def _seal(self, segment: Segment) -> None:
        """Do nothing, because the writer completes the index files."""

    def _save_index(self, segment: Segment) -> None:
        """Do nothing, because only the writer may change the files."""
