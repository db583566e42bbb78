"""A Spark job that compacts the topics of a stopped data directory by key, with one task for each partition.

It runs the code of `exactlog log compact`. The driver holds the directory lock for the whole run. Each task also locks
its partition, and checks that the driver still holds the directory before it publishes. All machines must mount the
directory at the same path.
"""

import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import Struct

from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.flags import check_flags
from exactlog.log.compaction import CompactionRun, PartitionToCompact, compact_partition, partitions_at
from exactlog.pipeline.jobs.runner import Progress, run_in_waves
from exactlog.pipeline.write.task_writer import check_attempt
from exactlog.user_paths import user_path

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


class CompactedLogPartition(Struct, frozen=True):
    """The outcome for one partition (see `CompactedPartition`).

    Attributes:
        version: the partition's version afterwards, or None if it was left unchanged.
        error_code, error: why compaction failed, or None.
    """

    topic: str
    partition: int
    version: int | None = None
    segments_before: int = 0
    segments: int = 0
    bytes_before: int = 0
    bytes: int = 0
    records_removed: int = 0
    passes: int = 0
    error_code: str | None = None
    error: str | None = None


class CompactLogReport(Struct, frozen=True, kw_only=True):
    """The outcome of a run. In a dry run, the numbers say what would happen.

    Attributes:
        partitions: the number of partitions processed.
        compacted: the number of partitions from which records were removed.
        bytes_before, bytes: the segment sizes of the processed partitions, before and after.
        failed: the number of partitions left unchanged because of an error.
        partitions_left: the number of partitions not processed because of a stop request.
        is_stopped: whether a stop request ended the run early.
    """

    partitions: int
    compacted: int
    records_removed: int
    bytes_before: int
    bytes: int
    failed: int
    partitions_left: int
    is_stopped: bool
    is_dry_run: bool
    outcomes: tuple[CompactedLogPartition, ...]


def compact_log(
    spark: "SparkSession",
    *,
    path: str | Path,
    topics: Sequence[str] = (),
    dry_run: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> CompactLogReport:
    """Compact the topics whose `cleanup.policy` includes `compact`.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        path: a data directory or a partition directory. No broker may be running on it.
        topics: the topics to compact. The default is all compacted topics.
        dry_run: report what would be removed, and change nothing.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves.

    Raises:
        DirectoryLockedError: a broker or another process holds the directory.
        NotFoundError: the path is not a log, or a topic does not exist.
        ConfigError: a requested topic is not compacted, or `spark.speculation` is on.
        ExactlogError: any other failure, as `explain` reports it. An error in one partition appears in its outcome
            instead.
    """
    check_flags(dry_run=dry_run)
    speculation = str(spark.conf.get("spark.speculation", "false"))
    check_attempt(attempt_number=0, is_speculative=speculation.lower() == "true")
    root, names = partitions_at(user_path(str(path).removeprefix("file://")))
    outcomes: list[CompactedLogPartition] = []
    with CompactionRun(root, names, topics=topics, is_dry_run=dry_run) as run:
        partitions = sorted(
            run.partitions, key=_size_of, reverse=True
        )  # Largest first, so that the last task is short.
        for results in run_in_waves(spark, partitions, _compact, CompactedLogPartition, is_stopping=is_stopping):
            outcomes += results
            removed = sum(each.records_removed for each in outcomes)
            progress(
                f"partition {len(outcomes)} of {len(partitions)}: {removed} records "
                f"{'to remove' if dry_run else 'removed'}"
            )
    return CompactLogReport(
        partitions=len(outcomes),
        compacted=sum(each.records_removed > 0 for each in outcomes),
        records_removed=sum(each.records_removed for each in outcomes),
        bytes_before=sum(each.bytes_before for each in outcomes),
        bytes=sum(each.bytes for each in outcomes),
        failed=sum(each.error is not None for each in outcomes),
        partitions_left=len(partitions) - len(outcomes),
        is_stopped=len(outcomes) < len(partitions),
        is_dry_run=dry_run,
        outcomes=tuple(sorted(outcomes, key=_partition_of)),
    )


def _size_of(partition: PartitionToCompact) -> int:
    directory = f"{partition.root}/{partition.name}"
    return sum(entry.stat().st_size for entry in os.scandir(directory) if entry.is_file())


def _partition_of(outcome: CompactedLogPartition) -> tuple[str, int]:
    return outcome.topic, outcome.partition


# --- These functions run in tasks -------------------------------------------------------------------------------------


def _compact(partition: PartitionToCompact) -> CompactedLogPartition:
    try:
        done = compact_partition(partition)
    except ExactlogError as error:
        return CompactedLogPartition(partition.topic, partition.partition, error_code=error.code, error=str(error))
    return CompactedLogPartition(
        done.topic,
        done.partition,
        version=done.version,
        segments_before=done.segments_before,
        segments=done.segments,
        bytes_before=done.bytes_before,
        bytes=done.bytes,
        records_removed=done.records_removed,
        passes=done.passes,
    )
