"""The driver's side of an export, for any target: plan, run the writing tasks, commit, and report.

The driver receives only the names and statistics of files, never records.
"""

import logging
import math
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.log.commit_spans import UNKNOWN_SPAN, CommitSpan
from exactlog.core.log.positions import ChangeKind
from exactlog.core.model.errors import ExactlogError, OffsetOutOfRangeError, UnavailableError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.lag import HasOffsetLag
from exactlog.pipeline.capabilities import parallelism
from exactlog.pipeline.errors import InvalidOptionError, explain
from exactlog.pipeline.export.column_names import DECODED_KEY
from exactlog.pipeline.export.columns import ExportColumns, export_columns, parse_value_type
from exactlog.pipeline.export.files import FilesMissingError, WrittenFile, discard_files
from exactlog.pipeline.export.plan import (
    BYTES_PER_WAVE_DEFAULT,
    ExportedUpTo,
    LogPart,
    Wave,
    cut_into_waves,
    pack_into_tasks,
)
from exactlog.pipeline.export.positions import ExportPositions
from exactlog.pipeline.export.table_events import rejection_of
from exactlog.pipeline.export.target import ExportConflictError as ExportConflictError  # noqa: PLC0414  a released path
from exactlog.pipeline.export.target import ExportTarget, SchemaDiffersError, UpsertTarget
from exactlog.pipeline.export.target import TargetError as TargetError  # noqa: PLC0414
from exactlog.pipeline.export.tasks import WRITTEN, decode_written, read_slices, write_rows, write_slices
from exactlog.pipeline.export.value_options import option_bits
from exactlog.pipeline.read.kafka_connector import KAFKA, Connector, require_broker, rows_between
from exactlog.pipeline.read.lost_records import LostRange
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.typed.value_schema import (
    ValueSchemaError,
    corrupt_message,
    is_derived,
    is_from_registry,
    is_inferred,
    no_schema_error,
)

if TYPE_CHECKING:
    from pyspark.sql import SparkSession
    from pyspark.sql.types import DataType, StructType

    from exactlog.pipeline.read.broker_source import BrokerSource
    from exactlog.pipeline.read.registry_schemas import UsedSchema
    from exactlog.pipeline.typed.registry.plan import RegistryPlan
    from exactlog.pipeline.typed.shapes import Fields

_log = logging.getLogger("exactlog.pipeline")

INTERVAL_S_DEFAULT: Final = 5.0
"""The pause of a following export. Each pass that finds records makes a commit with at least one new file."""
_STOP_POLL_S: Final = 0.1
_REPLANS_MAX: Final = 5

Progress = Callable[[str], None]
"""A callback that receives one line of progress at a time."""


class ExportSettings(Struct, frozen=True, kw_only=True):
    """The source and form of an export. Creating it raises `InvalidOptionError` if the attributes conflict.

    Attributes:
        options: the read options.
        connector: the source that reads the log.
        schema: the type of the values, as Spark DDL, `infer` or `registry`. None keeps values as bytes.
        is_flat: whether the fields of the values are top-level columns.
        is_upsert: whether the target keeps only the latest row of each key.
        is_ordered_by_timestamp: whether timestamps order the records of a key that is in several partitions.
        is_by_date: whether files are partitioned by the day of the timestamp.
        bytes_per_wave_max: the amount of the log in one commit.
        accepted_losses: the codes of the errors after which the export continues.
        follow: whether to keep exporting new records until a stop request.
        interval_s: the pause between the passes of a following export.
    """

    options: ReadOptions
    connector: Connector = "exactlog"
    schema: str | None = None
    is_flat: bool = False
    is_upsert: bool = False
    is_ordered_by_timestamp: bool = False
    is_by_date: bool = True
    bytes_per_wave_max: int = BYTES_PER_WAVE_DEFAULT
    accepted_losses: frozenset[str] = frozenset()
    follow: bool = False
    interval_s: float = INTERVAL_S_DEFAULT

    def __post_init__(self) -> None:
        require_broker(self.options, self.connector)
        if self.bytes_per_wave_max < 1:
            raise InvalidOptionError(
                f"the bytes per commit must be a positive integer, not {self.bytes_per_wave_max!r}"
            )
        if self.is_ordered_by_timestamp and not self.is_upsert:
            raise InvalidOptionError("order_by_timestamp applies only to an upsert", hint="Add upsert=True.")
        if self.follow and not self.is_newest:
            raise InvalidOptionError("an export up to a past version or time cannot follow the log", hint="Remove one.")
        if not 0 <= self.interval_s < math.inf:
            raise InvalidOptionError(f"the interval must be a number of seconds, not {self.interval_s!r}")

    @property
    def is_newest(self) -> bool:
        """Return whether the current log is read, rather than a past version."""
        return self.options.version_as_of is None and self.options.timestamp_as_of_ms is None


class ExportedPartition(HasOffsetLag, Struct, frozen=True):
    """The result of a run for one partition.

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


class ExportReport(HasOffsetLag, Struct, frozen=True):
    """The result of a run.

    Attributes:
        batches: the number of commits.
        bytes: the total size of the files.
        lag: the number of stable offsets that remain to be exported, over all partitions.
        target_version: the Delta table's version or the last Parquet batch number. None if there is none yet.
        is_stopped: whether a stop request ended the run early.
        partitions: the partitions that had something to export.
        corrupt: the number of rows with a `_corrupt_record`.
        lost: the losses in the log that this run has accepted.
    """

    rows: int
    batches: int
    files: int
    bytes: int
    lag: int
    target_version: int | None
    is_stopped: bool
    partitions: tuple[ExportedPartition, ...]
    corrupt: int = 0
    lost: tuple[LostRange, ...] = ()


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
    with open_export(spark, target, settings, progress) as export:
        is_stopped = not export.run_pass(is_stopping)
        while settings.follow and not is_stopped:
            try:
                is_stopped = not (pause(settings.interval_s, is_stopping) and export.run_pass(is_stopping))
            except UnavailableError as error:
                _log.warning(
                    "the export waits for the %s: %s", "registry" if "registry" in error.code else "broker", error
                )
        return export.report(is_stopped=is_stopped)


@contextmanager
def open_export(
    spark: "SparkSession", target: ExportTarget, settings: ExportSettings, progress: Progress
) -> Iterator["Export"]:
    """Open the source and the target of a run, and close both afterwards. Every error becomes an `ExactlogError`."""
    if settings.schema is None and (settings.is_flat or not settings.options.value_format.is_default):
        settings = replace(settings, schema=settings.options.value_format.implied_schema)
    settings = replace(settings, options=replace(settings.options, value_schema=settings.schema))
    try:
        is_given = settings.schema is not None and not is_derived(settings.schema)
        value_type = parse_value_type(spark, settings.schema or "") if is_given else None
        columns = _columns_of(settings, value_type)
        with closing(open_source(settings.options, columns.read_schema.names)) as source, closing(target):
            source.extents()  # Fail on an unreadable source before creating the target.
            yield Export(spark, source, target, settings, columns, progress=progress)
    except ExactlogError:
        raise
    except Exception as error:
        raise explain(error) from error


def pause(seconds: float, is_stopping: Callable[[], bool]) -> bool:
    """Wait between two passes. Return False as soon as a stop is requested."""
    resume_at = time.monotonic() + seconds
    while not (is_stopped := is_stopping()) and time.monotonic() < resume_at:
        time.sleep(_STOP_POLL_S)
    return not is_stopped


def _columns_of(
    settings: ExportSettings, value_type: "StructType | None", key_type: "DataType | None" = None
) -> ExportColumns:
    columns = export_columns(
        value_type,
        is_by_date=settings.is_by_date,
        value_format=settings.options.value_format,
        is_flat=settings.is_flat,
        is_inferred=is_derived(settings.schema),
        key_type=key_type,
    )
    if not settings.options.registry_parts:
        return columns
    from exactlog.pipeline.read.registry_schemas import open_lookup  # noqa: PLC0415  only a registry needs it

    return replace(columns, open_lookup=partial(open_lookup, settings.options), has_binary_floats=True)


class Export:
    """One run. A pass exports everything up to the current end of the log, and a following run repeats it."""

    def __init__(
        self,
        spark: "SparkSession",
        source: "BrokerSource | PathSource",
        target: ExportTarget,
        settings: ExportSettings,
        columns: ExportColumns,
        *,
        progress: Progress,
    ) -> None:
        self._spark = spark
        self._source = source
        self._target = target
        self._settings = settings
        self._columns = columns
        self._progress = progress
        self._cores = parallelism(spark)
        self._has_started = self._is_open = False
        self._registry_parts = settings.options.registry_parts
        self._registry: RegistryPlan | None = None
        self._used_schemas: set[UsedSchema] = set()
        self._key_type: DataType | None = None
        bits = option_bits(settings.options.value_format, has_registry="value" in self._registry_parts)
        self._positions = ExportPositions(
            lambda topic_id, partition: target.exported(topic_id, partition) if self._is_open else None,
            is_newest=settings.is_newest,
            accepted_losses=settings.accepted_losses,
            option_bits=None if settings.schema is None else bits,
        )
        self._scanned: dict[tuple[str, int], int] = {}  # The values before these offsets have no field to infer.
        self._scanned_fields: Fields = {}  # What those values hold, such as an empty array.
        self._parts: dict[TopicPartition, LogPart] = {}  # All that this run has planned.
        self._rows: Counter[TopicPartition] = Counter()
        self._reached: dict[TopicPartition, int] = {}
        self._partition_counts: Counter[str] = Counter()
        self._waves = self._files = self._bytes = self._corrupt = 0
        if settings.is_upsert and not settings.is_ordered_by_timestamp:
            assert isinstance(target, UpsertTarget), "other targets reject upsert"
            target.order_by_commit(self._commit_spans)

    def run_pass(self, is_stopping: Callable[[], bool]) -> bool:
        """Export everything up to the current end of the log. Return False if a stop request interrupted that."""
        is_first, self._has_started = not self._has_started, True
        if is_first:
            self._open_first()
        is_complete = self._run_pass(is_stopping, is_first=is_first)
        if is_complete and self._settings.follow and self._is_open:
            try:
                self._target.maintain()
            except ExactlogError as error:  # No row is at risk, and the next pass tries again.
                _log.warning("the export could not compact or clean up its table: %s", error)
        return is_complete

    def _open_first(self) -> None:
        """Open the target. Unless all types are given, a new target stays closed until they are known."""
        from exactlog.pipeline.export.evolution import in_stored_order, value_type_of  # noqa: PLC0415

        stored = self._target.stored_type()
        kept, wanted = None if stored is None else value_type_of(stored), self._columns.value_type
        if stored is not None and "key" in self._registry_parts:
            if DECODED_KEY not in stored.names:
                raise SchemaDiffersError(
                    "earlier runs exported to this target without decoding the keys",
                    hint="Leave the key schema out, or export into another directory.",
                )
            self._key_type = stored[DECODED_KEY].dataType
        if not is_derived(self._settings.schema):
            self._open(in_stored_order(wanted, kept) if kept and wanted else wanted)
        elif kept is not None:
            self._open(kept)
        elif stored is not None:
            raise SchemaDiffersError(
                "earlier runs exported the values to this target as bytes, so their fields cannot be inferred",
                hint="Leave the schema out, or export into another directory.",
            )

    def _open(self, value_type: "StructType | None", key_type: "DataType | None" = None) -> None:
        key_type = self._key_type if key_type is None else key_type
        columns = _columns_of(self._settings, value_type, key_type)
        if self._lacking_part(value_type, key_type) is None:
            self._target.open(columns)
            self._is_open = True
        self._columns, self._key_type = columns, key_type

    def _lacking_part(self, value_type: "StructType | None", key_type: "DataType | None") -> str | None:
        """Return `value` or `key` if its type is not known yet."""
        if value_type is None and self._settings.schema is not None:
            return "value"
        return "key" if key_type is None and "key" in self._registry_parts else None

    def _run_pass(self, is_stopping: Callable[[], bool], *, is_first: bool) -> bool:
        """Run a pass, and return False if it was stopped. Plan again if records or files vanish under it."""
        replans = 0
        while True:
            try:
                return self._export_parts(self._plan(), is_stopping, is_first=is_first)
            except Exception as error:
                cause = explain(error)
                replans += 1
                if isinstance(cause, UnavailableError) and cause is not error:
                    raise cause from error
                may_skip = isinstance(cause, OffsetOutOfRangeError) and "records-lost" in self._settings.accepted_losses
                is_vacuumed = isinstance(cause, FilesMissingError) and cause.retryable
                if not (may_skip or is_vacuumed) or replans > _REPLANS_MAX:
                    raise

    def _export_parts(self, parts: Sequence[LogPart], is_stopping: Callable[[], bool], *, is_first: bool) -> bool:
        slices = {
            part.topic_partition: self._source.split(
                part.as_slice(), bytes_max=self._settings.options.bytes_per_partition_max
            )
            for part in parts
        }
        waves = list(cut_into_waves(parts, slices, bytes_max=self._settings.bytes_per_wave_max))
        if is_first:
            size = sum(part.size_bytes for part in parts)
            self._progress(f"to export: about {_shown_size(size)} of the log, in {len(parts)} partition(s)")
        unscanned = [rest for part in parts for rest in self._not_scanned(part, slices[part.topic_partition])]
        if parts and self._registry_parts:
            self._add_registry_fields(unscanned)
        if parts and is_inferred(self._settings.schema):
            self._add_inferred_fields(unscanned)
        if parts and not self._is_open:
            self._wait_for_fields(parts)
            return True
        for number, work in enumerate(waves, start=1):
            if is_stopping():
                self._progress(f"stopped before wave {number} of {len(waves)}; the next run resumes there")
                return False
            self._run_wave(work)
            self._progress(
                f"wave {number} of {len(waves)}: {self._rows.total()} rows in {self._files} files so far, target at "
                f"version {self._target.version()}"
            )
        if self._positions.pending and self._is_open:  # No wave has recorded a new topic or an accepted loss.
            self._commit([], {})
        return True

    def _add_registry_fields(self, slices: Sequence[Slice]) -> None:
        """Find the schemas of all records of the slices, so that no field is dropped, and add their fields."""
        from exactlog.pipeline.export.registry_types import extend_types  # noqa: PLC0415  only a registry needs these
        from exactlog.pipeline.read.registry_schemas import plan_registry, scan_schemas  # noqa: PLC0415

        used = self._used_schemas | scan_schemas(self._spark, self._settings.options, self._tasks(slices))
        if self._registry is not None and self._is_open and used == self._used_schemas:
            return
        plan = plan_registry(self._settings.options, used)
        known = self._columns.value_type
        extend_types(
            known,
            self._key_type,
            plan if is_from_registry(self._settings.schema) else plan._replace(value=None),
            can_widen=self._target.can_widen,
            fixed=self._target.layout().partition_by if self._is_open and self._settings.is_flat else (),
            apply=self._open,
        )
        self._registry, self._used_schemas = plan, used
        if (wider := self._columns.value_type) is not None and wider != known:
            self._progress(f"the values now have the type {wider.simpleString()}")

    def _add_inferred_fields(self, slices: Sequence[Slice]) -> None:
        """Read all values of the slices, so that no field or digit is dropped, and widen the target to hold them."""
        from exactlog.pipeline.export.evolution import DigitsLostError, evolved  # noqa: PLC0415  only inference needs these
        from exactlog.pipeline.read.inference import advise, scan_fields  # noqa: PLC0415
        from exactlog.pipeline.typed.shapes import merge  # noqa: PLC0415

        known, options = self._columns.value_type, self._settings.options
        fields, self._scanned_fields = self._scanned_fields, {}
        merge(fields, scan_fields(self._spark, options, self._tasks(slices)))
        for name in self._target.layout().partition_by if self._is_open and self._settings.is_flat else ():
            fields.pop(name, None)  # A partition column keeps its type, so a value that needs a wider one is corrupt.
        can_widen = self._target.can_widen
        while (wider := evolved(known, fields, can_widen=can_widen)) != known:
            assert wider is not None, "no field is dropped"
            try:
                self._open(wider)
            except DigitsLostError as error:  # The stored numbers need more digits than the new ones.
                merge(fields, error.fields if self._settings.is_flat else error.fields["value"])
                can_widen = evolved(known, fields, can_widen=True) != wider
                continue
            self._progress(f"the values now have the type {wider.simpleString()}")
            added = {name: shape for name, shape in fields.items() if known is None or name not in known.names}
            for line in advise(added, options, slices):
                _log.warning("%s", line)
            return
        if known is None:
            self._scanned_fields = fields

    def _not_scanned(self, part: LogPart, slices: Sequence[Slice]) -> list[Slice]:
        start = self._scanned.get((part.topic_id, part.partition), 0)
        return [replace(each, start_offset=max(each.start_offset, start)) for each in slices if each.end_offset > start]

    def _wait_for_fields(self, parts: Sequence[LogPart]) -> None:
        """Leave the parts for a later pass, which plans them again because the target records no progress.

        Raises:
            ValueSchemaError: the run does not follow the log, so it has no later pass.
        """
        problem = "the records hold no JSON object with a field"
        error = ValueSchemaError(
            f"cannot infer the value schema: {problem}",
            hint="Give the schema as DDL, or as registry for Avro or Protobuf, or leave it out to export bytes.",
        )
        if (part := self._lacking_part(self._columns.value_type, self._key_type)) in self._registry_parts:
            error = no_schema_error(part)
            problem = str(error)
        if not self._settings.follow:
            raise error
        if not self._scanned:
            _log.warning("the export waits for a value from which to infer the schema: %s", problem)
        self._scanned |= {(part.topic_id, part.partition): part.end_offset for part in parts}

    def _plan(self) -> list[LogPart]:
        extents = dict(self._source.extents())
        if not self._settings.is_newest:  # A later run resumes from the end, so it must not skip an open transaction.
            extents = {name: replace(extent, end_offset=extent.stable_offset) for name, extent in extents.items()}
        histories = self._source.histories(extents)
        self._partition_counts = Counter(name.topic for name in extents)
        if "records-lost" in self._settings.accepted_losses:  # A past version can start at deleted records.
            for name, extent in extents.items():
                oldest = max(extent.start_offset, histories[name].start_offset)
                extents[name] = replace(extent, start_offset=min(oldest, extent.end_offset))
        parts = self._positions.plan(extents, histories, self._source.topic_ids)
        for part in parts:
            first = self._parts.get(part.topic_partition, part)
            self._parts[part.topic_partition] = replace(part, start_offset=min(first.start_offset, part.start_offset))
        return parts

    def _commit_spans(self, name: TopicPartition, offsets: Sequence[int]) -> Sequence[CommitSpan]:
        """Look up when records were committed, unless the offsets of exported ones may belong to a replaced log."""
        replaced = {kind.value for kind in ChangeKind if kind.is_other_log}
        is_replaced = any(lost.topic == name.topic and lost.kind in replaced for lost in self._positions.lost.values())
        if is_replaced or name.partition >= self._partition_counts[name.topic]:
            return [UNKNOWN_SPAN] * len(offsets)
        return self._source.commit_spans(name, offsets)

    def _commit(self, files: Sequence[WrittenFile], reached: Mapping[TopicPartition, ExportedUpTo]) -> None:
        positions = self._positions
        progress = positions.pending | positions.after(reached)
        self._target.commit(files, progress, before={key: positions.stored[key] for key in progress})
        positions.committed(progress)
        self._waves += 1

    def _run_wave(self, work: Wave) -> None:
        files = self._with_applicable_events(self._write(work.slices))
        self._positions.check_tombstones(work.reached, self._source.histories)
        self._commit(files, work.reached)
        self._files += len(files)
        self._bytes += sum(file.size_bytes for file in files)
        if corrupt := sum(file.corrupt_count for file in files):
            self._corrupt += corrupt
            example = next(file.corrupt_example for file in files if file.corrupt_count)
            if self._settings.is_upsert:
                _log.warning("%d value(s) do not fit the schema and replace no good row, such as %s", corrupt, example)
            else:
                _log.warning("%s", corrupt_message(corrupt, example or ""))
        for topic_partition, upto in work.reached.items():
            self._reached[topic_partition] = upto.offset
        for file in files:
            for name, count in file.row_counts.items():
                topic, _, number = name.rpartition("/")
                self._rows[TopicPartition(topic, int(number))] += count

    def _with_applicable_events(self, files: Sequence[WrittenFile]) -> list[WrittenFile]:
        """Fail at a change event that the upsert cannot apply, or leave it out if the loss is accepted."""
        errors = {event: rejection_of(event, self._partition_counts) for file in files for event in file.events}
        for event, error in errors.items():
            if error is None:
                continue
            if error.code not in self._settings.accepted_losses:
                discard_files(self._target.layout().root, files)
                raise error
            lost = LostRange(event.topic, event.partition, event.offset, event.offset + 1, error.code)
            self._positions.accept(lost, str(error))
        return [replace(file, events=tuple(each for each in file.events if errors[each] is None)) for file in files]

    def _tasks(self, slices: Sequence[Slice]) -> list[tuple[Slice, ...]]:
        return pack_into_tasks(slices, bytes_max=self._settings.options.bytes_per_partition_max, tasks_min=self._cores)

    def _write(self, slices: Sequence[Slice]) -> list[WrittenFile]:
        """Write the slices with Spark tasks, and return the descriptions of their files."""
        settings = self._settings
        columns = replace(
            self._columns,
            value_registry=self._registry if "value" in self._registry_parts else None,
            key_registry=self._registry if "key" in self._registry_parts else None,
        )
        tasks = self._tasks(slices)
        read = partial(read_slices, tasks=tasks, options=settings.options, schema=columns.read_schema)
        write = partial(write_rows, layout=self._target.layout(), columns=columns)
        indexes = self._spark.range(0, len(tasks), 1, len(tasks))
        if settings.connector == KAFKA:
            rows = rows_between(self._spark, settings.options, slices).select(*columns.read_type.fieldNames())
            results = rows.mapInArrow(write, WRITTEN)
        else:
            results = indexes.mapInArrow(partial(write_slices, read=read, write=write), WRITTEN)
        return [decode_written(row["written"]) for row in results.collect()]

    def report(self, *, is_stopped: bool, rereads_log: bool = True) -> ExportReport:
        """Report the run so far. Without `rereads_log`, the lag is that of the last plan, and nothing can fail."""
        # A following run reports its last poll, because it may have been stopped while the broker was away.
        now = self._source.extents() if rereads_log and self._settings.is_newest and not self._settings.follow else {}
        exported = tuple(self._report_part(part, now.get(name)) for name, part in sorted(self._parts.items()))
        return ExportReport(
            rows=self._rows.total(),
            batches=self._waves,
            files=self._files,
            bytes=self._bytes,
            lag=sum(part.lag for part in exported),
            target_version=self._target.version() if self._is_open else None,
            is_stopped=is_stopped,
            partitions=exported,
            corrupt=self._corrupt,
            lost=tuple(self._positions.lost.values()),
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
