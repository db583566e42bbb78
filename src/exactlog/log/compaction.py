"""Offline key compaction of the partitions in a data directory.

A `CompactionRun` holds the directory's lock. While it does, this process or any other may compact the partitions. Each
partition is compacted on its own and atomically: after a crash it is either unchanged or compacted.
"""

import os
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self
from uuid import UUID

from msgspec import Struct

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, parse_partition_directory_name
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import ConfigError, ExactlogError, NotFoundError
from exactlog.core.model.flags import check_flags
from exactlog.core.model.ids import LeaderEpoch, TopicPartition
from exactlog.core.model.limits import COMPACTION_KEYS_MAX, OPEN_FILES_MAX
from exactlog.core.model.topic_name import is_internal
from exactlog.log.errors import CHECKS, InvalidArgumentError
from exactlog.log.partition_hold import DirectoryHolder, PartitionHold, holder_of
from exactlog.log.table_location import DEFAULTS, TableIdentity, identify_table, read_catalog, to_path
from exactlog.log.table_writer import Ownership, TableWriter
from exactlog.node.clock import SystemClock
from exactlog.storage.deltalog.table_reader import TableReader, find_tables
from exactlog.storage.engines.commit_journal_replay import JournaledTail, ReplayedCommitJournal, replay_commit_journal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.maintenance.compaction import Compaction, CompactionRules
from exactlog.storage.offline.store import offline_store
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.user_paths import user_path

_COMPACT = "compact"


class PartitionToCompact(Struct, frozen=True):
    """A partition to compact, with everything that another process needs to open it.

    Attributes:
        root: the data directory.
        name: the name of the partition's directory.
        topic, partition, topic_id, config: from the catalog, or from the table's metadata if there is no catalog.
        leader_epoch: the epoch of this run.
        node_id: the node id to record in new versions.
        boot_epoch: see `note_boot`.
        tail: the partition's records in the commit journal.
        is_dry_run: whether this is a dry run.
        holder: the process that holds the data directory's lock, or None if no lock is used.
    """

    root: str
    name: str
    topic: str
    partition: int
    topic_id: UUID
    config: TopicConfig
    leader_epoch: int
    node_id: int
    boot_epoch: LeaderEpoch | None
    tail: JournaledTail
    is_dry_run: bool
    holder: DirectoryHolder | None = None


class CompactedPartition(Struct, frozen=True, kw_only=True):
    """The result of compacting one partition, or the predicted result of a dry run.

    Attributes:
        version: the newest delta version afterwards.
        segments_before, segments, bytes_before, bytes: the table's segment count and size, before and after.
        records_removed: the number of records removed, including transaction markers.
        passes: the number of passes over the log; see `KeyOffsets`.
        is_dry_run: whether the partition was left unchanged.
    """

    topic: str
    partition: int
    version: int
    segments_before: int
    segments: int
    bytes_before: int
    bytes: int
    records_removed: int
    passes: int
    is_dry_run: bool


class CompactionRun:
    """A context manager that locks a data directory while its partitions are compacted.

    Args:
        root: the data directory.
        names: the partition directories to consider.
        topics: the topics to compact. Defaults to all whose `cleanup.policy` includes `compact`.
        is_dry_run: whether to leave everything unchanged.
        filesystem: None for the operating system's. Any other file system has no lock and no catalog.

    Attributes:
        places: the partitions to compact.

    Raises:
        DirectoryLockedError: a broker or another process holds the lock.
        NotFoundError: a named topic does not exist.
        ConfigError: a named topic is not a compacted topic.
        DamageError: the catalog or the commit journal cannot be read.
    """

    def __init__(
        self,
        root: str,
        names: Sequence[str],
        *,
        topics: Collection[str] = (),
        is_dry_run: bool = False,
        filesystem: Filesystem | None = None,
    ) -> None:
        CHECKS.collection("topics", topics)
        self._filesystem = OsFilesystem() if filesystem is None else filesystem
        self._lock = DirectoryLock(root) if filesystem is None else None
        try:
            self._catalog = read_catalog(root, is_dry_run=is_dry_run) if filesystem is None else None
            journal = ReplayedCommitJournal() if is_dry_run else replay_commit_journal(self._filesystem, root)
            found = {name: self._identify(root, name) for name in names if self._is_known(name)}
            _check_named_topics(found.values(), topics)
            self.partitions = [
                self._to_compact(root, name, identity, journal, is_dry_run=is_dry_run)
                for name, identity in found.items()
                if _is_compacted(identity) and (not topics or identity.topic_partition.topic in topics)
            ]
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Unlock the data directory."""
        if self._lock is not None:
            self._lock.release()

    def _is_known(self, name: str) -> bool:
        """Return whether a broker would serve this directory. Other directories are skipped."""
        parsed = parse_partition_directory_name(name)
        if parsed is None or self._catalog is None:
            return parsed is not None
        try:
            self._catalog.identify(name)
        except NotFoundError:
            return False
        return True

    def _identify(self, root: str, name: str) -> TableIdentity:
        if self._catalog is not None:
            return self._catalog.identify(name)
        return identify_table(name, TableReader(self._filesystem, f"{root}/{name}").snapshot())

    def _to_compact(
        self, root: str, name: str, identity: TableIdentity, journal: ReplayedCommitJournal, *, is_dry_run: bool
    ) -> PartitionToCompact:
        catalog = self._catalog
        return PartitionToCompact(
            root=root,
            name=name,
            topic=identity.topic_partition.topic,
            partition=identity.topic_partition.partition,
            topic_id=identity.topic_id,
            config=identity.config,
            leader_epoch=identity.leader_epoch,
            node_id=DEFAULTS.node_id if catalog is None else catalog.node_id,
            boot_epoch=None if catalog is None else catalog.boot_epoch,
            tail=journal.tails.get(name, JournaledTail()),
            is_dry_run=is_dry_run,
            holder=None if self._lock is None else holder_of(root),
        )


def compact_partition(
    partition: PartitionToCompact,
    *,
    keys_max: int = COMPACTION_KEYS_MAX,
    filesystem: Filesystem | None = None,
    clock: Clock | None = None,
) -> CompactedPartition:
    """Compact one partition while a `CompactionRun` holds its data directory. Blocks.

    Args:
        partition: a partition of a `CompactionRun` that is still open.
        keys_max: the maximum number of keys held in memory per pass.
        filesystem: None for the operating system's.
        clock: None for the system clock.

    Raises:
        DamageError: the partition cannot be opened or is corrupt. It is unchanged.
        UnavailableError: a write failed, another process is compacting the partition, or the data directory has a new
            owner. Only the passes that were already published take effect.
        PartitionStoppedError: a sync failed.
    """
    disk = OsFilesystem() if filesystem is None else filesystem
    clock = SystemClock() if clock is None else clock
    if partition.is_dry_run:
        disk = OverlayFilesystem(disk)
        return _OpenPartition(disk, partition, replay_commit_journal(disk, partition.root), clock).compact(keys_max)
    journal = ReplayedCommitJournal(tails={partition.name: partition.tail})
    if partition.holder is None:
        return _OpenPartition(disk, partition, journal, clock).compact(keys_max)
    try:
        with PartitionHold(partition.root, partition.name, partition.holder) as hold:
            hold.check()
            return _OpenPartition(disk, partition, journal, clock).compact(keys_max, check=hold.check)
    except FileNotFoundError as error:
        raise NotFoundError(
            f"{error.filename} does not exist", hint="mount the data directory on every machine of the cluster"
        ) from error


def compact_topics(
    path: str | Path, *, topics: Collection[str] = (), dry_run: bool = False
) -> tuple[CompactedPartition, ...]:
    """Compact, by key, the topics whose `cleanup.policy` includes `compact`.

    Args:
        path: a data directory or one partition directory. No broker may be running on it.
        topics: the topics to compact. Defaults to all compacted topics.
        dry_run: report the result without changing anything.

    Raises:
        NotFoundError, DirectoryLockedError, ConfigError: as for `CompactionRun`. Nothing was changed.
        DamageError, UnavailableError, PartitionStoppedError: the error of the first partition that failed. The other
            partitions were still compacted.
    """
    check_flags(dry_run=dry_run)
    _check_topics(topics)
    root, names = partitions_at(user_path(to_path(path)))
    done, failure = list[CompactedPartition](), None
    with CompactionRun(root, names, topics=topics, is_dry_run=dry_run) as run:
        for partition in run.partitions:
            try:
                done.append(compact_partition(partition))
            except ExactlogError as error:
                failure = failure or error
    if failure is not None:
        raise failure
    return tuple(done)


def partitions_at(path: Path) -> tuple[str, list[str]]:
    """Return the data directory and the partition names for a data directory or a single partition directory.

    Raises:
        NotFoundError: the path holds no partition.
    """
    target = resolve_log_path(path)
    is_partition = (target / DELTA_LOG_DIRECTORY).is_dir() or parse_partition_directory_name(target.name) is not None
    names = [target.name] if is_partition else [table.name for table in find_tables(target)] if target.is_dir() else []
    if not names or not target.is_dir():
        raise NotFoundError(
            f"{path} is neither a partition directory nor a data directory",
            hint="A partition directory is named topic=NAME-part=N. A data directory contains partition directories.",
        )
    return os.fspath(target.parent if is_partition else target), names


class _OpenPartition:
    """One partition, opened for compaction with its own engine and file cache."""

    def __init__(
        self, filesystem: Filesystem, partition: PartitionToCompact, journal: ReplayedCommitJournal, clock: Clock
    ) -> None:
        self._filesystem = filesystem
        self._partition = partition
        self._ownership = Ownership(partition.root)
        self._clock = clock
        self._open_files = OpenFiles(filesystem, files_max=OPEN_FILES_MAX)
        self._engine = FilesEngine(filesystem, self._open_files)
        store = offline_store(
            filesystem,
            partition.root,
            self._open_files,
            clock,
            journal,
            node_id=partition.node_id,
            leader_epoch=partition.leader_epoch,
            boot_epoch=partition.boot_epoch,
            on_sync_failed=self._ownership.fail,
        )
        try:
            log = store.open(TopicPartition(partition.topic, partition.partition), partition.topic_id, partition.config)
        except BaseException:
            self._engine.close()
            raise
        self._writer = TableWriter(
            log,
            partition.config,
            ownership=self._ownership,
            engine=self._engine,
            open_files=self._open_files,
            clock=self._clock,
        )

    def compact(self, keys_max: int, *, check: Callable[[], None] = lambda: None) -> CompactedPartition:
        """Compact the partition and close it. `check` raises if publishing is no longer allowed."""
        partition, config = self._partition, self._partition.config
        files = SegmentFiles(self._filesystem, self._open_files, index_interval_bytes=config.index_interval_bytes)
        rules = CompactionRules.of(config, now_ms=self._clock.now_ms(), keys_max=keys_max)
        try:
            before = self._writer.snapshot()
            compaction = Compaction(files, f"{partition.root}/{partition.name}", rules)
            outcome = self._writer.compact(compaction, check=check)
        finally:
            self._writer.close()
            self._engine.close()
        after = outcome.table
        return CompactedPartition(
            topic=partition.topic,
            partition=partition.partition,
            version=before.version if partition.is_dry_run else after.version,
            segments_before=len(before.segments),
            segments=len(after.segments),
            bytes_before=_size_of(before),
            bytes=_size_of(after),
            records_removed=outcome.records_removed,
            passes=outcome.passes,
            is_dry_run=partition.is_dry_run,
        )


def _is_compacted(identity: TableIdentity) -> bool:
    """Return whether the topic is compacted by key. The coordinators trim internal topics themselves."""
    return _COMPACT in identity.config.cleanup_policy and not is_internal(identity.topic_partition.topic)


def _check_named_topics(identities: Collection[TableIdentity], topics: Collection[str]) -> None:
    by_topic = {identity.topic_partition.topic: identity for identity in identities}
    for topic in sorted(topics):
        identity = by_topic.get(topic)
        if identity is None:
            raise NotFoundError(f"topic {topic} was not found at this path")
        if not _is_compacted(identity):
            policy = ",".join(identity.config.cleanup_policy)
            raise ConfigError(
                f"topic {topic} is not compacted: its cleanup.policy is {policy}",
                hint=f"start the broker and run `exactlog topic alter {topic} -c cleanup.policy=compact`",
            )


def _check_topics(topics: object) -> None:
    CHECKS.collection("topics", topics)
    if not isinstance(topics, Collection) or not all(isinstance(t, str) for t in topics):
        raise InvalidArgumentError(f"topics must be a list of topic names, not {topics!r}")


def _size_of(table: TableSnapshot) -> int:
    return sum(segment.size for segment in table.segments)
