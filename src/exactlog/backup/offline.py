"""Backs up the data directory of a stopped broker.

Recovery runs on an overlay, so the cut is what the next startup would find, and no partition is changed.
"""

import os
import time
from contextlib import closing

from exactlog.backup.cut import (
    Cut,
    CutOutdatedError,
    PartitionCut,
    Progress,
    cut_partition,
    find_committing,
    read_transactions,
    warn_of_other_tables,
)
from exactlog.backup.location import Location, open_store
from exactlog.backup.reader import CutSummary
from exactlog.backup.writer import BackupWriter
from exactlog.client.arguments import check_number
from exactlog.core.backup.backup_format import StoredTopic
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.log.producer_state import KnownProducers
from exactlog.core.model.errors import DamageError, NotFoundError
from exactlog.core.model.flags import check_flags
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog, CatalogTopic, TopicState
from exactlog.storage.engines.commit_journal_replay import JournaledTail, replay_commit_journal
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from exactlog.storage.member_advice import is_in_member
from exactlog.storage.recovery.log_recovery import RecoveredLog, recover
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.user_paths import user_path

_OPEN_FILES_MAX = 16


def create_backup(
    location: Location,
    data_dir: str | os.PathLike[str],
    *,
    take_over: bool = False,
    retention_ms: int | None = None,
    progress: Progress = lambda _done, _total: None,
) -> CutSummary:
    """Add a cut of a stopped broker to a backup, uploading only what the backup lacks.

    Args:
        take_over: continue a backup of this cluster that another directory wrote, as after a restore.
        retention_ms: prune the cuts that were superseded longer ago than this. None and -1 keep all.
        progress: receives the number of uploaded bytes and the total.

    Raises:
        NotFoundError: `data_dir` is not a broker's data directory.
        DirectoryLockedError: a broker is running on it.
        DamageError: a partition cannot be opened.
        BackupUrlError, BackupConflictError, BackupUnavailableError: the location cannot be used.
    """
    check_flags(take_over=take_over)
    if retention_ms is not None:
        check_number("retention_ms", retention_ms, lowest=-1)
    root = user_path(data_dir)
    store = open_store(location, data_dir=root)
    if not (root / CATALOG_NAME).is_file():
        raise NotFoundError(
            f"{root} is not the data directory of a broker, because it has no {CATALOG_NAME}",
            hint="Pass the directory that `exactlog serve --data-dir` uses.",
        )
    with DirectoryLock(str(root)), closing(Catalog(str(root / CATALOG_NAME))) as catalog:
        if catalog.get("cluster_id") is None:
            raise NotFoundError(f"no broker has run on {root} yet, so it has nothing to back up")
        filesystem = OverlayFilesystem(OsFilesystem())
        cut = _cut_directory(filesystem, str(root), catalog)
        is_single_node = not is_in_member(root)  # A stopped member cannot know which releases the others run.
        writer = BackupWriter(store, filesystem, catalog, takes_over=take_over, allows_format_2=lambda: is_single_node)
        try:
            manifest = writer.write(cut, progress)
        except CutOutdatedError as error:
            raise DamageError(
                f"cannot back up {root}: {error}",
                hint="Check that no other process writes the directory or the backup, and run `exactlog log verify`.",
            ) from error
        if take_over:  # The broker then notices if this backup disappears before its own first cut.
            writer.save_complete_ms(cut.time_ms)
        if retention_ms is not None and retention_ms >= 0:
            writer.prune(before_ms=cut.time_ms - retention_ms, now_ms=cut.time_ms)
    return CutSummary.of(manifest)


def _cut_directory(filesystem: Filesystem, root: str, catalog: Catalog) -> Cut:
    journal = replay_commit_journal(filesystem, root)
    files = SegmentFiles(filesystem, OpenFiles(filesystem, files_max=_OPEN_FILES_MAX))
    topics = [topic for topic in catalog.topics() if topic.state is TopicState.LIVE]
    partitions: list[PartitionCut] = []
    with_open_transactions: dict[TopicPartition, KnownProducers] = {}
    entries: list[TransactionEntry] = []
    for topic in topics:
        for index in range(topic.partition_count):
            name = print_partition_directory_name(topic.name, index)
            log = _recover(files, f"{root}/{name}", topic, index, journal.tails.get(name, JournaledTail()))
            if topic.name == TRANSACTION_STATE:
                entries += read_transactions(log.segments, start_offset=log.table.log_start_offset)
                continue
            checkpoint, removed = log.checkpoint_version, log.removed_files
            times = journal.times.get((name, str(topic.topic_id)), ())
            partitions.append(
                cut_partition(
                    f"{root}/{name}", log.table, log.segments, checkpoint=checkpoint, removed=removed, times=times
                )
            )
            if log.producers.first_undecided_offset is not None:
                with_open_transactions[TopicPartition(topic.name, index)] = log.producers
    warn_of_other_tables(filesystem, root, {topic.name for topic in topics})
    return Cut(
        time_ms=time.time_ns() // 1_000_000,
        leader_epoch=int(catalog.get("owner_epoch") or 0),
        topics=tuple(
            StoredTopic(
                name=each.name, topic_id=each.topic_id, partition_count=each.partition_count, config=each.config
            )
            for each in topics
            if each.name != TRANSACTION_STATE
        ),
        partitions=tuple(partitions),
        committing=find_committing(entries, with_open_transactions),
        is_intact=lambda _: True,
    )


def _recover(files: SegmentFiles, directory: str, topic: CatalogTopic, index: int, tail: JournaledTail) -> RecoveredLog:
    name = str(TopicPartition(topic.name, index))
    if tail.damage is not None:
        raise DamageError(f"{name}: {tail.damage}", hint="Run `exactlog log verify` on the data directory.")
    log = recover(files.filesystem, files, directory, name=name, boot_epoch=None, journaled=tail.ends)
    if log.table.metadata is None or log.table.metadata.topic_id != topic.topic_id:
        raise DamageError(
            f"{name}: {directory} belongs to another topic", hint="Run `exactlog log verify` on the data directory."
        )
    return log
