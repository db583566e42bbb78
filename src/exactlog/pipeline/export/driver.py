"""The driver's side of an export, for any target: plan, run the writing tasks, commit, and report.

The driver receives only the names and statistics of files, never records.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from msgspec import Struct

from exactlog.core.deltalog.log_path import parse_partition_directory_name
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.errors import InvalidOptionError, explain
from exactlog.pipeline.export.columns import ExportColumns, export_columns, parse_json_values
from exactlog.pipeline.export.plan import (
    BYTES_PER_WAVE_DEFAULT,
    ExportedUpTo,
    LogPart,
    Wave,
    cut_into_waves,
    pack_into_tasks,
    remaining_part,
)
from exactlog.pipeline.export.tasks import WRITTEN, WrittenFile, decode_written, read_slices, write_rows, write_slices
from exactlog.pipeline.read.kafka_connector import KAFKA, Connector, require_broker, rows_between
from exactlog.pipeline.read.read_options import ReadOptions, options_of_log, parse_read_options
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.storage.catalog.catalog import CATALOG_NAME

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

    from exactlog.pipeline.read.broker_source import BrokerSource
    from exactlog.pipeline.read.path_source import PathSource

Progress = Callable[[str], None]
"""A callback that receives one line of progress at a time."""


class TargetError(ExactlogError):
    """The target directory is inside a log, cannot be created, or contains unrelated files."""

    code = "invalid-target"


class SchemaDiffersError(ExactlogError):
    """Earlier runs exported different columns to the same target."""

    code = "schema-differs"


class ExportConflictError(ExactlogError):
    """A concurrent export to the same target committed first. Nothing was written twice."""

    code = "export-conflict"
    retryable = True


def conflict_at(path: Path) -> ExportConflictError:
    return ExportConflictError(
        f"another export has written to {path} in the meantime; nothing of this step was added",
        hint="Run the export again. It resumes where the other one ended.",
    )


class ExportSettings(Struct, frozen=True, kw_only=True):
    """What to export, and in which form.

    Attributes:
        options: the read options.
        connector: the source that reads the log.
        schema: the type of the JSON values, as Spark DDL. None keeps values as bytes.
        is_by_date: whether files are partitioned by the day of the timestamp.
        bytes_per_wave_max: the amount of the log in one commit.
        fail_on_data_loss: whether to fail if records were deleted before they were exported.
    """

    options: ReadOptions
    connector: Connector = "exactlog"
    schema: str | None = None
    is_by_date: bool = True
    bytes_per_wave_max: int = BYTES_PER_WAVE_DEFAULT
    fail_on_data_loss: bool = True

    @property
    def is_newest(self) -> bool:
        """Return whether the current log is read, rather than a past version."""
        return self.options.version_as_of is None and self.options.timestamp_as_of_ms is None


class ExportedPartition(Struct, frozen=True):
    """What a run exported from one partition.

    Attributes:
        from_offset: the first offset covered.
        to_offset: the offset after the last one covered.
        version: the delta version that was read, or None for a broker.
        lag: the number of stable offsets that remain to be exported.
    """

    topic: str
    partition: int
    from_offset: int
    to_offset: int
    version: int | None
    rows: int
    lag: int


class ExportReport(Struct, frozen=True):
    """What a run exported.

    Attributes:
        batches: the number of commits.
        bytes: the total size of the files.
        lag: the number of stable offsets that remain to be exported, over all partitions.
        target_version: the Delta table's version or the last Parquet batch number. None if there is none yet.
        is_stopped: whether a stop request ended the run early.
        partitions: the partitions that had something to export.
    """

    rows: int
    batches: int
    files: int
    bytes: int
    lag: int
    target_version: int | None
    is_stopped: bool
    partitions: tuple[ExportedPartition, ...]


class ExportTarget(Protocol):
    """A destination that makes files and export progress visible atomically."""

    def open(self, columns: ExportColumns) -> None:
        """Create the target if necessary, and recover from a killed run."""

    def exported(self, topic_id: str, partition: int) -> ExportedUpTo | None:
        """Return how far a partition has been exported, or None if it never was."""

    def root(self) -> Path:
        """Return the directory in which tasks write the files of the next commit."""

    def commit(
        self,
        files: Sequence[WrittenFile],
        reached: Mapping[tuple[str, int], ExportedUpTo],
        *,
        before: Mapping[tuple[str, int], int | None],
    ) -> None:
        """Add files to the target and record the progress of each (topic id, partition), atomically.

        Args:
            files: the files that the tasks wrote.
            reached: the progress including these files.
            before: the offsets from which the files were planned. None means that nothing had been exported.

        Raises:
            ExportConflictError: another run committed first. The target is unchanged.
        """

    def version(self) -> int | None:
        """Return the version or batch number that readers currently see."""

    def close(self) -> None:
        """Release the target."""


def read_options_of(
    topics: Sequence[str],
    *,
    path: str | Path | None,
    bootstrap: str | Connection | None,
    task_bytes: int | None,
    version: str | int | None = None,
    time: str | int | None = None,
) -> ReadOptions:
    """Build the read options of an export, validated like those of `spark.read`."""
    log = options_of_log(None if path is None else str(path).removeprefix("file://"), bootstrap, topics)
    named = {"versionAsOf": version, "timestampAsOf": time, "maxBytesPerPartition": task_bytes}
    return parse_read_options(log | {name: str(value) for name, value in named.items() if value is not None})


def local_target(target: str | Path) -> Path:
    """Resolve a target to an absolute local path.

    Raises:
        InvalidOptionError: it is not a local path.
        TargetError: it is inside a log.
    """
    text = str(target).removeprefix("file://")
    if "://" in text or not text:
        raise InvalidOptionError(
            f"target {text!r} is not a directory that this machine can open",
            hint="Give a local path, or one on a file system that all machines have mounted.",
        )
    path = Path(text).absolute()
    for each in (path, *path.parents):
        if (each / CATALOG_NAME).is_file() or parse_partition_directory_name(each.name) is not None:
            raise TargetError(
                f"target {path} is part of the log in {each}",
                hint="Export into a directory outside the data directory.",
            )
    return path


def make_directory(path: Path) -> None:
    """Create a directory and its parents. Raise `TargetError` on failure."""
    try:
        path.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise TargetError(
            f"cannot create target {path}: {error.strerror}", hint="Export into a directory that can be written to."
        ) from error


def run_export(
    spark: "SparkSession",
    target: ExportTarget,
    settings: ExportSettings,
    *,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> ExportReport:
    """Export the new records in waves of tasks, with one commit for each wave.

    Args:
        progress: called after each wave.
        is_stopping: polled between waves.

    Raises:
        ExactlogError: the source, the target or Spark failed. Earlier waves stay committed, and nothing of the failed
            wave is visible.
    """
    require_broker(settings.options, settings.connector)
    if settings.bytes_per_wave_max < 1:
        raise InvalidOptionError(
            f"the bytes per commit must be a positive integer, not {settings.bytes_per_wave_max!r}"
        )
    try:
        columns = export_columns(spark, settings.schema, is_by_date=settings.is_by_date)
        with closing(open_source(settings.options, columns.read_schema.names)) as source, closing(target):
            source.extents()  # Fail on an unreadable source before creating the target.
            target.open(columns)
            return _Export(spark, source, target, settings, columns).run(progress, is_stopping)
    except ExactlogError:
        raise
    except Exception as error:
        raise explain(error) from error


class _Export:
    def __init__(
        self,
        spark: "SparkSession",
        source: "BrokerSource | PathSource",
        target: ExportTarget,
        settings: ExportSettings,
        columns: ExportColumns,
    ) -> None:
        self._spark = spark
        self._source = source
        self._target = target
        self._settings = settings
        self._columns = columns
        self._exported: dict[tuple[str, int], int | None] = {}  # The offset of each partition, as this run last saw it.
        self._rows: Counter[TopicPartition] = Counter()
        self._reached: dict[TopicPartition, int] = {}
        self._waves = self._files = self._bytes = 0

    def run(self, progress: Progress, is_stopping: Callable[[], bool]) -> ExportReport:
        parts = self._plan()
        slices = {
            part.topic_partition: self._source.split(
                part.as_slice(), bytes_max=self._settings.options.bytes_per_partition_max
            )
            for part in parts
        }
        waves = list(cut_into_waves(parts, slices, bytes_max=self._settings.bytes_per_wave_max))
        topic_ids = {part.topic_partition: part.topic_id for part in parts}
        size = sum(part.size_bytes for part in parts)
        progress(f"to export: about {_shown_size(size)} of the log, in {len(parts)} partition(s)")
        is_stopped = False
        for number, work in enumerate(waves, start=1):
            is_stopped = is_stopping()
            if is_stopped:
                progress(f"stopped before wave {number} of {len(waves)}; the next run resumes there")
                break
            self._run_wave(work, topic_ids)
            progress(
                f"wave {number} of {len(waves)}: {self._rows.total()} rows in {self._files} files so far, target at "
                f"version {self._target.version()}"
            )
        return self._report(parts, is_stopped=is_stopped)

    def _plan(self) -> list[LogPart]:
        extents = self._source.extents()
        parts = []
        for topic_partition, extent in extents.items():
            topic_id = self._source.topic_ids.get(topic_partition.topic) or topic_partition.topic
            done = self._target.exported(topic_id, topic_partition.partition)
            self._exported[topic_id, topic_partition.partition] = None if done is None else done.offset
            part = remaining_part(
                topic_partition,
                topic_id,
                extent,
                done,
                is_newest=self._settings.is_newest,
                fail_on_data_loss=self._settings.fail_on_data_loss,
            )
            if part is not None:
                parts.append(part)
        return parts

    def _run_wave(self, work: Wave, topic_ids: Mapping[TopicPartition, str]) -> None:
        files = self._write(work.slices)
        reached = {
            (topic_ids[topic_partition], topic_partition.partition): upto
            for topic_partition, upto in work.reached.items()
        }
        self._target.commit(files, reached, before={key: self._exported[key] for key in reached})
        self._exported |= {key: upto.offset for key, upto in reached.items()}
        self._waves += 1
        self._files += len(files)
        self._bytes += sum(file.size_bytes for file in files)
        for topic_partition, upto in work.reached.items():
            self._reached[topic_partition] = upto.offset
        for file in files:
            for name, count in file.row_counts.items():
                topic, _, number = name.rpartition("/")
                self._rows[TopicPartition(topic, int(number))] += count

    def _write(self, slices: Sequence[Slice]) -> list[WrittenFile]:
        """Write the slices with Spark tasks, and return the descriptions of their files."""
        settings, columns = self._settings, self._columns
        cores = self._spark.sparkContext.defaultParallelism
        tasks = pack_into_tasks(slices, bytes_max=settings.options.bytes_per_partition_max, tasks_min=cores)
        read = partial(read_slices, tasks=tasks, options=settings.options, schema=columns.read_schema)
        write = partial(write_rows, root=str(self._target.root()), is_by_date=settings.is_by_date)
        indexes = self._spark.range(0, len(tasks), 1, len(tasks))
        if columns.value_type is None and settings.connector == "exactlog":
            results = indexes.mapInArrow(partial(write_slices, read=read, write=write), WRITTEN)
        else:
            if settings.connector == KAFKA:
                rows = rows_between(self._spark, settings.options, slices).select(*columns.read_type.fieldNames())
            else:
                rows = indexes.mapInArrow(read, columns.read_type)
            parsed = rows if columns.value_type is None else parse_json_values(rows, columns)
            results = parsed.mapInArrow(write, WRITTEN)
        return [decode_written(row["written"]) for row in results.collect()]

    def _report(self, parts: Sequence[LogPart], *, is_stopped: bool) -> ExportReport:
        now = self._source.extents() if self._settings.is_newest else {}
        exported = tuple(self._report_part(part, now.get(part.topic_partition)) for part in parts)
        return ExportReport(
            rows=self._rows.total(),
            batches=self._waves,
            files=self._files,
            bytes=self._bytes,
            lag=sum(part.lag for part in exported),
            target_version=self._target.version(),
            is_stopped=is_stopped,
            partitions=exported,
        )

    def _report_part(self, part: LogPart, now: Extent | None) -> ExportedPartition:
        reached = self._reached.get(part.topic_partition, part.start_offset)
        end = part.end_offset if now is None else max(part.end_offset, now.end_offset)
        return ExportedPartition(
            topic=part.topic,
            partition=part.partition,
            from_offset=part.start_offset,
            to_offset=reached,
            version=part.version,
            rows=self._rows[part.topic_partition],
            lag=end - reached,
        )


def _shown_size(size_bytes: int) -> str:
    size = float(size_bytes)
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if size < 1024:
            return f"{size:.0f} {unit}" if unit == "bytes" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} TiB"
