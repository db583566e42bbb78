"""A Spark job that verifies a data directory. Tasks verify the partitions, and the driver verifies the rest.

It runs the checks of `exactlog log verify`: checksums, offsets, the chain of delta commits, checkpoints, the bounds of
open transactions, and indexes. It changes nothing and takes no lock, so a broker may be running. All machines must
mount the directory at the same path.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    parse_partition_directory_name,
    print_partition_directory_name,
)
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.flags import check_flags
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.pipeline.errors import CHECKS
from exactlog.pipeline.jobs.runner import Progress, run_in_waves
from exactlog.storage.catalog.catalog import CATALOG_NAME
from exactlog.storage.deltalog.table_reader import find_tables
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.verify.data_directory import verify_data_directory, verify_partitions
from exactlog.storage.verify.findings import TableReport, VerificationReport, summarise
from exactlog.user_paths import user_path

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

BYTES_PER_TASK: Final = 256 * 1024 * 1024
"""Small partitions share a task up to this size, because starting a task costs more than verifying them."""


class VerifyReport(Struct, frozen=True, kw_only=True):
    """The outcome of a run.

    Attributes:
        partitions: the number of partitions verified.
        partitions_left: the number of partitions not verified because of a stop request.
        bytes, batches, records: totals over the verified partitions.
        damage: the number of findings of corruption, including harmless ones. It is 0 for an intact log.
        is_stopped: whether a stop request ended the run early.
        audit: the findings for each partition and for the other files.
    """

    partitions: int
    partitions_left: int
    bytes: int
    batches: int
    records: int
    damage: int
    is_stopped: bool
    audit: VerificationReport


class _Part(Struct, frozen=True):
    """The partition directories that one task verifies."""

    names: tuple[str, ...]
    size_bytes: int


def verify_log(
    spark: "SparkSession",
    *,
    path: str | Path,
    topics: Sequence[str] = (),
    deep: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> VerifyReport:
    """Verify a data directory or one partition.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        path: a data directory or a partition directory, or a copy of one.
        topics: the topics to verify. The default is all.
        deep: whether to decode every record too.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves. The report then covers the partitions verified so far.

    Raises:
        NotFoundError: the path is not a log, or a topic does not exist.
        UnavailableError: a running broker keeps deleting the files that are being verified.
        ExactlogError: any other failure, as `explain` reports it.
    """
    CHECKS.collection("topics", topics)
    check_flags(deep=deep)
    where = resolve_log_path(user_path(str(path).removeprefix("file://")))
    run = _Run(spark, where, topics=frozenset(topics), is_deep=deep, progress=progress, is_stopping=is_stopping)
    if _is_partition(where):
        run = _Run(spark, where.parent, topics=frozenset(), is_deep=deep, progress=progress, is_stopping=is_stopping)
        return run.report(summarise(tuple(run.verify_tables([where.name]).values())))
    _require_log_path(where, topics)
    return run.report(verify_data_directory(OsFilesystem(), os.fspath(where), verify_tables=run.verify_tables))


class _Run:
    """One run. It verifies the largest partitions first, so that the last task is short."""

    def __init__(
        self,
        spark: "SparkSession",
        data_directory: Path,
        *,
        topics: frozenset[str],
        is_deep: bool,
        progress: Progress,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._spark = spark
        self._data_directory = data_directory
        self._topics = topics
        self._is_deep = is_deep
        self._progress = progress
        self._is_stopping = is_stopping
        self._left = 0

    def verify_tables(self, names: Sequence[str]) -> Mapping[str, TableReport]:
        """Verify these partitions in tasks. The result omits those that a stop request skipped."""
        parts = self._parts([name for name in names if self._is_wanted(name)])
        count, size = sum(len(part.names) for part in parts), sum(part.size_bytes for part in parts)
        found: dict[str, TableReport] = {}
        work = partial(_audit_part, data_directory=os.fspath(self._data_directory), is_deep=self._is_deep)
        for wave_results in run_in_waves(
            self._spark, parts, work, dict[str, TableReport], is_stopping=self._is_stopping
        ):
            for tables in wave_results:
                found |= tables
            done = sum(table.bytes for table in found.values())
            damage = sum(finding.is_damage for table in found.values() for finding in table.findings)
            self._progress(
                f"partition {len(found)} of {count}: {done} of about {size} bytes, findings of corruption: {damage}"
            )
        self._left = count - len(found)
        return found

    def report(self, audit: VerificationReport) -> VerifyReport:
        return VerifyReport(
            partitions=len(audit.tables),
            partitions_left=self._left,
            bytes=sum(table.bytes for table in audit.tables),
            batches=sum(table.batches for table in audit.tables),
            records=sum(table.records for table in audit.tables),
            damage=audit.damage,
            is_stopped=self._left > 0,
            audit=audit,
        )

    def _is_wanted(self, name: str) -> bool:
        return not self._topics or any(_is_of(topic, name) for topic in self._topics)

    def _parts(self, names: Sequence[str]) -> list[_Part]:
        sizes = sorted(((_size_of(self._data_directory / name), name) for name in names), reverse=True)
        cores = self._spark.sparkContext.defaultParallelism
        bytes_max = min(BYTES_PER_TASK, sum(size for size, _ in sizes) // cores)
        parts: list[_Part] = []
        taken: list[str] = []
        taken_bytes = 0
        for size, name in sizes:
            if taken and taken_bytes + size > bytes_max:
                parts.append(_Part(tuple(taken), taken_bytes))
                taken, taken_bytes = [], 0
            taken.append(name)
            taken_bytes += size
        if taken:
            parts.append(_Part(tuple(taken), taken_bytes))
        return parts


def _audit_part(part: _Part, *, data_directory: str, is_deep: bool) -> dict[str, TableReport]:
    """Verify partitions in a task, and return the reports by directory name."""
    found = verify_partitions(OsFilesystem(), data_directory, part.names, is_deep=is_deep)
    return dict(zip(part.names, found, strict=True))


def _size_of(directory: Path) -> int:
    """Estimate a partition's size. Files may be deleted concurrently."""
    size = 0
    try:
        for entry in os.scandir(directory):
            if entry.is_file():
                size += entry.stat().st_size
    except OSError:
        return size  # Verification reports the cause.
    return size


def _is_of(topic: str, name: str) -> bool:
    """Return whether a directory name belongs to a topic. Long topic names are hashed."""
    parsed = parse_partition_directory_name(name)
    if parsed is None or reason_name_is_invalid(topic) is not None:
        return False
    return print_partition_directory_name(topic, parsed.partition) == name


def _is_partition(path: Path) -> bool:
    return (path / DELTA_LOG_DIRECTORY).is_dir() or parse_partition_directory_name(path.name) is not None


def _require_log_path(path: Path, topics: Sequence[str]) -> None:
    """Raise `NotFoundError` for a path without partitions or catalog, and for a missing topic."""
    tables = find_tables(path) if path.is_dir() else []
    if not tables and not (path / CATALOG_NAME).is_file():
        raise NotFoundError(
            f"{path} is not a partition or a data directory",
            hint="A partition directory is named topic=NAME-part=N; a data directory holds some of them.",
        )
    missing = sorted(topic for topic in set(topics) if not any(_is_of(topic, table.name) for table in tables))
    if missing:
        raise NotFoundError(f"{path} has no topic {', '.join(missing)}")
