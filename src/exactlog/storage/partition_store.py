"""Creates, opens and deletes the partitions of one data directory.

A partition is built under `.creating/` and renamed into place when it is complete. It is moved to `.deleted/` before
its files are deleted. A partition directory is therefore always complete, even after a crash. The methods block, so
call them from a worker thread.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from uuid import UUID

from msgspec import UNSET, Struct
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.commit_format import FORMAT_VERSION, TableMetadata
from exactlog.core.deltalog.commit_times import TimedRange, resolve_times
from exactlog.core.deltalog.log_path import (
    CREATING_DIRECTORY,
    DELETED_DIRECTORY,
    DELTA_LOG_DIRECTORY,
    print_partition_directory_name,
)
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.deltalog.timestamps import format_timestamp, parse_timestamp
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS
from exactlog.core.log.retention import segment_limits
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import LeaderEpoch, TimestampMs, TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.storage.commit_clock import CommitClock
from exactlog.storage.deltalog.checkpointer import Checkpointer
from exactlog.storage.deltalog.merging import PackMerger
from exactlog.storage.deltalog.packing import PackingProgress, finish_packing
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.deltalog.usage import measure_usage
from exactlog.storage.engines.commit_journal_replay import JournaledTail, ReplayedCommitJournal
from exactlog.storage.fault_points import (
    CREATE_AFTER_RENAME,
    CREATE_BEFORE_RENAME,
    DELETE_AFTER_RENAME,
    DELETE_BEFORE_FILES,
    DELETE_BEFORE_RENAME,
    RECOVERY_BEFORE_PUBLISH,
)
from exactlog.storage.fs.atomic_write import publish_new, remove_tree, sync_file, sync_names
from exactlog.storage.fs.background import Background
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.partition.committed_log import OpenedLog
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.pending_versions import TableChange
from exactlog.storage.partition.version_chain import NO_CHANGE, VersionChain
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.recovery.log_recovery import PublishedLog, RecoveredLog, recover
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.storage.settings import FLUSH_MODE_KEY, FlushMode, LogSettings, recorded_flush_mode

_logger = logging.getLogger(__name__)


class NodeSettings(Struct, frozen=True):
    """The settings that all partitions of a node share."""

    node_id: int
    leader_epoch: int
    flush_mode: FlushMode
    checkpoint_interval: int
    checkpoint_min_interval_ms: int
    versions_keep: int = 1000
    pack_versions: int = PACK_VERSIONS
    is_journaled: bool = False
    """Whether group commits go through the commit journal (`commit.engine`)."""
    boot_epoch: LeaderEpoch | None = None
    """The leader epoch of the first broker startup since the machine booted, or None if unknown.

    Data written in this epoch or later has not been through a power cut, so it is present even if it was never synced.
    """
    has_test_clock: bool = False
    allows_current_format: Callable[[], bool] = lambda: True
    """Whether a new table gets this release's format, instead of format 1. Called on any thread."""
    merges_packs: bool = False
    """Whether each partition merges its own full packs, because no broker does."""


class PartitionStore:
    """Manages the partition directories below `root`."""

    def __init__(
        self,
        filesystem: Filesystem,
        root: str,
        *,
        open_files: OpenFiles,
        clock: Clock,
        settings: NodeSettings,
        background: Background,
        mark_dirty: Callable[[PartitionLog, int], None],
        metrics: Registry,
        journal: ReplayedCommitJournal | None = None,
        commit_clock: CommitClock | None = None,
    ) -> None:
        journal = journal or ReplayedCommitJournal()
        self._journaled = journal.tails
        self._times = journal.times
        self._commit_clock = commit_clock or CommitClock(clock, journal.latest_ms)
        self._filesystem = filesystem
        self._root = root
        self._open_files = open_files
        self._clock = clock
        self._settings = settings
        self._background = background
        self._mark_dirty = mark_dirty
        self._replayed = metrics.counter(
            "exactlog_recovery_versions_replayed_total", "Delta commits replayed when partitions were opened."
        )
        self._conflicts = metrics.counter(
            "exactlog_delta_conflicts_total",
            "Conditional appends rejected because the expected version was out of date.",
        )

    def prepare(self) -> list[str]:
        """Create the data directory, and delete partitions that a crash left half created.

        Returns:
            The directories of deleted partitions that still have files. Pass each to `remove_deleted`.
        """
        for name in (CREATING_DIRECTORY, DELETED_DIRECTORY):
            self._filesystem.make_directories(f"{self._root}/{name}")
        self.sync_root()
        with suppress(PermissionError):  # An unreadable parent is not one in which we just created the root.
            # Makes the root's own directory entry durable.
            self._filesystem.sync_directory(self._root.rpartition("/")[0] or "/")
        creating, deleted = f"{self._root}/{CREATING_DIRECTORY}", f"{self._root}/{DELETED_DIRECTORY}"
        for leftover in self._filesystem.list_names(creating):
            remove_tree(self._filesystem, f"{creating}/{leftover}")
        return [f"{deleted}/{name}" for name in self._filesystem.list_names(deleted)]

    def create(self, topic_partition: TopicPartition, topic_id: UUID, *, config: TopicConfig, created_ms: int) -> None:
        """Create a partition with version 0. It is durable after `sync_root` returns."""
        name = print_partition_directory_name(topic_partition.topic, topic_partition.partition)
        staging = f"{self._root}/{CREATING_DIRECTORY}/{name}"
        delta_log = f"{staging}/{DELTA_LOG_DIRECTORY}"
        self._filesystem.make_directories(delta_log)
        settings = self._log_settings(config)
        created = format_timestamp(TimestampMs(created_ms))
        metadata = TableMetadata(
            topic=topic_partition.topic,
            partition=topic_partition.partition,
            topic_id=topic_id,
            created=created,
            format_version=FORMAT_VERSION if self._settings.allows_current_format() else 1,
            config={**settings.topic_config, FLUSH_MODE_KEY: settings.flush_mode},
            test_clock=self._settings.has_test_clock or UNSET,
        )
        chain = VersionChain(TableState(table=str(topic_partition)), settings)
        version_ms = self._commit_clock.advance_to(created_ms)
        write, _ = chain.close([], data_crc=0, now_ms=version_ms, change=TableChange(metadata=metadata))
        publish_new(self._filesystem, delta_log, write.name, write.content, durable=True)
        self._filesystem.sync_directory(staging)
        CREATE_BEFORE_RENAME.reach()
        self._filesystem.rename(staging, f"{self._root}/{name}")
        CREATE_AFTER_RENAME.reach()

    def occupied_directory(self, topic_partition: TopicPartition) -> str | None:
        """Return a partition's directory if it already has content, so that `create` would fail."""
        directory = f"{self._root}/{print_partition_directory_name(topic_partition.topic, topic_partition.partition)}"
        return directory if self._filesystem.exists(directory) and self._filesystem.list_names(directory) else None

    def sync_root(self) -> None:
        """Make the directory entries of the partitions durable."""
        sync_names(self._filesystem, self._root)

    def remove(self, topic_partition: TopicPartition, topic_id: UUID, *, in_place: bool = False) -> str | None:
        """Move a partition to `.deleted/`. Do nothing if it is missing or belongs to another topic with the same name.

        Args:
            in_place: delete its files now, without a sync. The file system must make its changes durable in order.

        Returns:
            The directory to pass to `remove_deleted`, or None if nothing was moved.
        """
        name = print_partition_directory_name(topic_partition.topic, topic_partition.partition)
        directory = f"{self._root}/{name}"
        staging = f"{self._root}/{CREATING_DIRECTORY}/{name}"
        if self._filesystem.exists(staging):
            remove_tree(self._filesystem, staging)
        if not self._filesystem.exists(directory):
            return None
        owner = find_owner(self._filesystem, directory)
        if owner is not None and owner != topic_id:
            _logger.warning("not deleting %s: it belongs to topic id %s, not to %s", directory, owner, topic_id)
            return None
        self._journaled.pop(name, None)
        self._open_files.forget_directory(directory)
        if in_place:
            remove_tree(self._filesystem, directory)
            return None
        deleted = f"{self._root}/{DELETED_DIRECTORY}/{topic_id}-{topic_partition.partition}"
        DELETE_BEFORE_RENAME.reach()
        self._filesystem.rename(directory, deleted)
        DELETE_AFTER_RENAME.reach()
        self.sync_root()
        return deleted

    def remove_deleted(self, directory: str) -> None:
        """Delete the files of a removed partition, if they still exist."""
        DELETE_BEFORE_FILES.reach()
        if self._filesystem.exists(directory):
            self._open_files.forget_directory(directory)
            remove_tree(self._filesystem, directory)

    def open(self, topic_partition: TopicPartition, topic_id: UUID, config: TopicConfig) -> PartitionLog:
        """Open a partition, and recover it if necessary.

        Raises:
            DamageError: opening it would lose acknowledged data, or it belongs to another topic.
            OSError: a file could not be read or written.
        """
        name = print_partition_directory_name(topic_partition.topic, topic_partition.partition)
        directory = f"{self._root}/{name}"
        settings = self._log_settings(config)
        tail = self._journaled.get(name, JournaledTail())
        if tail.damage is not None:
            raise DamageError(f"{topic_partition}: {tail.damage}", hint=RESTORE_WHOLE_BACKUP, needs_backup=True)
        files = self._segment_files(config)
        boot_epoch = self._settings.boot_epoch
        log = recover(
            self._filesystem,
            files,
            directory,
            name=str(topic_partition),
            boot_epoch=boot_epoch,
            journaled=tail.ends,
        )
        metadata = _check_belongs(
            log, f"{topic_partition}: {directory}", topic_id=topic_id, leader_epoch=settings.leader_epoch
        )
        self._commit_clock.advance_to(parse_timestamp(log.table.timestamp))
        times = self._times.get((name, str(topic_id)), [])
        now_ms = self._commit_clock.now_ms()
        _publish_recovered(self._filesystem, directory, log, settings, metadata, times=times, now_ms=now_ms)
        self._times.pop((name, str(topic_id)), None)
        finish_packing(self._filesystem, directory, log.delta_log)
        self._journaled.pop(name, None)
        self._replayed.inc(log.replayed_versions)
        return self.assemble(topic_partition, log, config)

    def load_published(self, topic_partition: TopicPartition, topic_id: UUID, config: TopicConfig) -> PublishedLog:
        """Load a partition that another writer appends to, without changing its files. Raises as `open` does."""
        directory, files = self._directory_of(topic_partition), self._segment_files(config)
        published = PublishedLog(self._filesystem, files, directory, name=str(topic_partition))
        log = published.log
        _check_belongs(log, f"{topic_partition}: {directory}", topic_id=topic_id, leader_epoch=log.table.leader_epoch)
        return published

    def close_files(self, topic_partition: TopicPartition) -> None:
        """Close the cached files of a partition whose directory another writer has changed."""
        self._open_files.forget_directory(self._directory_of(topic_partition))

    def _directory_of(self, topic_partition: TopicPartition) -> str:
        return f"{self._root}/{print_partition_directory_name(topic_partition.topic, topic_partition.partition)}"

    def _segment_files(self, config: TopicConfig) -> SegmentFiles:
        return SegmentFiles(self._filesystem, self._open_files, index_interval_bytes=config.index_interval_bytes)

    def assemble(self, topic_partition: TopicPartition, log: RecoveredLog, config: TopicConfig) -> PartitionLog:
        """Build a partition from its loaded state."""
        directory, settings = self._directory_of(topic_partition), self._log_settings(config)
        files = self._segment_files(config)
        background = self._background.lane()
        checkpointer = Checkpointer(
            self._filesystem,
            directory,
            settings,
            background,
            last=log.last_checkpoint,
            last_version=log.checkpoint_version,
            commit_bytes_since=log.commit_bytes_since_checkpoint,
            packing=PackingProgress.of(log.delta_log, pack_versions=self._settings.pack_versions),
            usage=measure_usage(self._filesystem, log.delta_log.directory),
            merger=PackMerger(self._filesystem, directory) if self._settings.merges_packs else None,
        )
        return PartitionLog(
            topic_partition,
            directory,
            OpenedLog(log.table, log.producers, log.segments, self._clock.now_ms(), log.removed_files),
            settings,
            files=files,
            checkpointer=checkpointer,
            background=background,
            mark_dirty=self._mark_dirty,
            conflicts=self._conflicts,
        )

    def _log_settings(self, config: TopicConfig) -> LogSettings:
        limits = segment_limits(config)
        return LogSettings(
            node_id=self._settings.node_id,
            leader_epoch=self._settings.leader_epoch,
            flush_mode=self._settings.flush_mode,
            is_journaled=self._settings.is_journaled,
            segment_bytes=limits.bytes_max,
            segment_ms=limits.span_ms,
            followed_retention=limits.retention,
            checkpoint_interval=self._settings.checkpoint_interval,
            checkpoint_min_interval_ms=self._settings.checkpoint_min_interval_ms,
            versions_keep=self._settings.versions_keep,
            file_delete_delay_ms=config.file_delete_delay_ms,
            log_append_time=config.message_timestamp_type == "LogAppendTime",
            index_interval_bytes=config.index_interval_bytes,
            topic_config=config.overrides,
            publishes_before_ack=config.delta_publish_before_ack,
        )

    def apply(self, partition: PartitionLog, config: TopicConfig) -> None:
        """Apply a new topic configuration to an open partition. This method does not block."""
        partition.apply(self._log_settings(config))


def _check_belongs(log: RecoveredLog, what: str, *, topic_id: UUID, leader_epoch: int) -> TableMetadata:
    """Check that a recovered table matches the catalog, and return its metadata.

    Raises:
        DamageError: the table belongs to another topic, or was written in a later leader epoch than the catalog's.
    """
    metadata = log.table.metadata
    if metadata is None or metadata.topic_id != topic_id:
        found_id = None if metadata is None else metadata.topic_id
        raise DamageError(
            f"{what} belongs to topic id {found_id}, not to {topic_id}",
            hint=f"put this topic's own directory back if it was moved; otherwise {RESTORE_WHOLE_BACKUP}",
            needs_backup=True,
        )
    written_epoch = max(log.table.leader_epoch, log.adopted_leader_epoch)
    if written_epoch > leader_epoch:
        raise DamageError(
            f"{what} was written at leader epoch {written_epoch}, but the broker is at epoch {leader_epoch}: "
            "the catalog is older than the partition",
            hint=f"put this data directory's own catalog back if it was moved; otherwise {RESTORE_WHOLE_BACKUP}",
            needs_backup=True,
        )
    return metadata


def _publish_recovered(
    filesystem: Filesystem,
    directory: str,
    log: RecoveredLog,
    settings: LogSettings,
    metadata: TableMetadata,
    *,
    times: Sequence[TimedRange],
    now_ms: int,
) -> None:
    """Publish versions for the batches that recovery adopted and for changed settings, before any new append."""
    mode_before = recorded_flush_mode(metadata)
    if not log.adopted and settings.are_recorded_in(metadata):
        return
    if mode_before is not FlushMode.COMMIT and settings.flush_mode is FlushMode.COMMIT:
        _sync_all(filesystem, directory, log)
    if log.adopted:
        for segment in {group.segment: None for group in log.adopted}:
            segment.sync()
        sync_names(filesystem, directory)
        # Use the leader epoch of the adopted batches, because an earlier incarnation wrote them.
        as_written = replace(settings, leader_epoch=max(log.adopted_leader_epoch, log.table.leader_epoch))
        chain = VersionChain(log.table, as_written)
        times = resolve_times(times, log.table.next_offset, log.adopted[-1].end_offset)
        _publish(filesystem, directory, log, chain, log.adopted, data_crc=log.adopted_crc, now_ms=now_ms, times=times)
    if not settings.are_recorded_in(metadata):
        chain, change = VersionChain(log.table, settings), TableChange(metadata=settings.record_in(metadata))
        _publish(filesystem, directory, log, chain, [], data_crc=0, now_ms=now_ms, change=change)


def _publish(
    filesystem: Filesystem,
    directory: str,
    log: RecoveredLog,
    chain: VersionChain,
    groups: list[WriteGroup],
    *,
    data_crc: int,
    now_ms: int,
    change: TableChange = NO_CHANGE,
    times: Sequence[TimedRange] = (),
) -> None:
    write, decoded = chain.close(groups, data_crc=data_crc, now_ms=now_ms, change=change, times=times)
    RECOVERY_BEFORE_PUBLISH.reach()
    publish_new(filesystem, f"{directory}/{DELTA_LOG_DIRECTORY}", write.name, write.content, durable=True)
    log.table.replay(decoded)
    log.commit_bytes_since_checkpoint += len(write.content)


def _sync_all(filesystem: Filesystem, directory: str, log: RecoveredLog) -> None:
    """Sync data that was written in a weaker flush mode, because mode `commit` promises that it is durable."""
    delta_log = f"{directory}/{DELTA_LOG_DIRECTORY}"
    for segment in log.segments:
        segment.sync()
    for name in filesystem.list_names(delta_log):
        sync_file(filesystem.open(f"{delta_log}/{name}"))
    sync_names(filesystem, delta_log)
    sync_names(filesystem, directory)
