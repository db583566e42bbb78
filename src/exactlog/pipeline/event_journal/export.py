"""Exports the events in an event journal store to a Delta table or to Parquet files, exactly once.

A run exports the events between the offset at which the previous run ended and the store's pointer. The new offset is
committed together with the rows, through the targets of the log export, so a killed or repeated run duplicates nothing.
The table only grows: events that are deleted after an export stay in it, and events deleted before never reach it.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Literal, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.blocking_loop import BlockingLoop
from exactlog.core.journal.event_journal_format import encode_row_metadata
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.errors import DecodeError, InvariantError
from exactlog.core.model.flags import check_flags
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.event_journal_store_format import payload_columns
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.event_journal.store_scan import (
    EVERY_EVENT,
    KeyRange,
    key_ranges_for,
    open_key_range,
    reachable_url,
    replicated_topics,
)
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.columns.names import DATE
from exactlog.pipeline.export.options import TableOptions
from exactlog.pipeline.export.plan import ExportedUpTo, LogReplacedError
from exactlog.pipeline.export.state import ExportState
from exactlog.pipeline.export.table.files import FileLayout, WrittenFile, discard_files, write_files
from exactlog.pipeline.export.table.target import ExportTarget, new_target
from exactlog.pipeline.jobs.runner import Progress, run_in_waves, wait_for
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.tasks import SparkTasks

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import SparkSession

TargetKind: TypeAlias = Literal["delta", "parquet"]

COLUMNS: Final = (
    ("topic", "string"),
    ("id", "string"),
    ("seq_nr", "bigint"),
    ("partition", "int"),
    ("offset", "bigint"),
    ("timestamp", "timestamp"),
    ("record_id", "string"),
    ("event_id", "string"),
    ("tags", "array<string>"),
    ("payload_type", "string"),
    ("payload_txt", "string"),
    ("payload_bin", "binary"),
    ("metadata", "string"),
    ("headers", "map<string,string>"),
    ("origin", "string"),
    ("version", "string"),
)
"""The columns of the store's `journal` table with their Spark types. `record_id` identifies the incarnation."""

_ROWS_PER_BATCH: Final = 1_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class ExportedJournals(Struct, frozen=True):
    """The result of a run for one partition. `to_offset` is exclusive, and `rows` counts events."""

    topic: str
    partition: int
    from_offset: int
    to_offset: int
    rows: int


class JournalExportReport(Struct, frozen=True, kw_only=True):
    """The result of an export run.

    Attributes:
        rows: the number of events.
        bytes: the total size of the files.
        target_version: the Delta table's version or the last Parquet batch number. None if there is none yet.
        topics_left: the number of topics not exported because of a stop request.
        is_stopped: whether a stop request ended the run early.
        partitions: the partitions that had something to export.
    """

    rows: int
    files: int
    bytes: int
    target_version: int | None
    topics_left: int
    is_stopped: bool
    partitions: tuple[ExportedJournals, ...]


class _Part(Struct, frozen=True):
    """The offsets to export from each partition of a topic, as inclusive start and exclusive end."""

    topic: str
    offsets: dict[int, tuple[int, int]]
    before: ExportState

    @property
    def target_id(self) -> str:
        """Return the topic's key in the target. It differs from that of a log export of the same topic."""
        return f"journals-of-{self.topic}"


def export_journals(
    spark: "SparkSession",
    *,
    store: str,
    target: str | Path,
    kind: TargetKind = "delta",
    topics: Sequence[str] = (),
    partition_by_date: bool = True,
    share_count: int | None = None,
    single_writer: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> JournalExportReport:
    """Append the events that a Delta table or a Parquet directory lacks, with one commit for each topic.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        store: the store's URL: `postgresql://...`, `cassandra://...`, or `sqlite:///FILE` with a local master.
        target: a directory that all machines have mounted, or `s3://BUCKET/PREFIX` for Delta.
        kind: `delta` or `parquet`.
        topics: the topics to export. The default is all replicated topics.
        partition_by_date: whether to partition the files by `date`, the UTC day of the timestamp.
        share_count: the number of key ranges to read the store in. The default is four for each core.
        single_writer: as for `export_delta`.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves. Committed topics remain, and nothing of the current topic becomes visible.

    Raises:
        StoreUrlError, NotFoundError: the store or a topic does not exist.
        ConfigError: the store is a file, and tasks run on other machines.
        NewerSchemaError: a newer version created the store.
        Retriable: the store is temporarily unavailable.
        DecodeError: an event is corrupt. The message names its journal.
        TargetError, SchemaDiffersError: the target is not a table with these columns.
        LogReplacedError: the store is behind the export, so it is another store or an older copy.
        ExportConflictError: another run committed first, so this run's last topic was discarded.
        ExactlogError: any other failure, as `explain` reports it.
    """
    check_flags(partition_by_date=partition_by_date, single_writer=single_writer)
    if kind not in {"delta", "parquet"}:
        raise InvalidOptionError(f"kind must be delta or parquet, not {kind!r}")
    url = reachable_url(store, master=spark.sparkContext.master)
    destination = new_target(kind, target, TableOptions(single_writer=single_writer), SparkTasks(spark))
    key_ranges = key_ranges_for(spark, share_count)
    pointers = wait_for(_pointers(url, topics))
    columns = _columns(is_by_date=partition_by_date)
    with closing(destination):
        destination.open(columns)
        parts = [part for topic, found in pointers.items() if (part := _part(destination, topic, found)).offsets]
        run = _Run(
            spark, destination, columns, store=url, key_ranges=key_ranges, progress=progress, is_stopping=is_stopping
        )
        for number, part in enumerate(parts, start=1):
            if not run.export(part, f"topic {part.topic}, {number} of {len(parts)}"):
                break
        return run.report(parts)


class _Run:
    def __init__(
        self,
        spark: "SparkSession",
        target: ExportTarget,
        columns: ExportColumns,
        *,
        store: str,
        key_ranges: Sequence[KeyRange],
        progress: Progress,
        is_stopping: Callable[[], bool],
    ) -> None:
        self._spark = spark
        self._target = target
        self._columns = columns
        self._store = store
        self._key_ranges = key_ranges
        self._progress = progress
        self._is_stopping = is_stopping
        self._files: list[WrittenFile] = []
        self._done: list[_Part] = []

    def export(self, part: _Part, name: str) -> bool:
        """Export one topic. Return False if a stop request interrupted it."""
        work = partial(
            _write_key_range,
            store=self._store,
            part=part,
            schema=self._columns.read_schema,
            layout=self._target.layout(),
        )
        files: list[WrittenFile] = []
        done = 0
        for wave_results in run_in_waves(
            self._spark, self._key_ranges, work, list[WrittenFile], is_stopping=self._is_stopping
        ):
            for written in wave_results:
                files += written
            done += len(wave_results)
            rows = sum(file.row_count for file in files)
            self._progress(
                f"{name}: key range {done} of {len(self._key_ranges)}: {rows} events in {len(files)} files so far"
            )
        if done < len(self._key_ranges):
            discard_files(self._target.layout().root, files)
            return False
        reached = {(part.target_id, partition): ExportedUpTo(end) for partition, (_, end) in part.offsets.items()}
        self._target.commit(files, ExportState(reached), before=part.before)
        self._files += files
        self._done.append(part)
        return True

    def report(self, parts: Sequence[_Part]) -> JournalExportReport:
        counts: Counter[str] = Counter()
        for file in self._files:
            counts.update(file.row_counts)
        return JournalExportReport(
            rows=counts.total(),
            files=len(self._files),
            bytes=sum(file.size_bytes for file in self._files),
            target_version=self._target.version(),
            topics_left=len(parts) - len(self._done),
            is_stopped=len(self._done) < len(parts),
            partitions=tuple(
                ExportedJournals(part.topic, partition, start, end, counts[f"{part.topic}/{partition}"])
                for part in self._done
                for partition, (start, end) in sorted(part.offsets.items())
            ),
        )


# --- These functions run in the driver --------------------------------------------------------------------------------


async def _pointers(url: str, topics: Sequence[str]) -> dict[str, dict[int, int]]:
    """Return the offset after the store's pointer, by topic and partition."""
    async with open_key_range(url) as store:
        found = {topic: await store.pointers(topic) for topic in await replicated_topics(store, topics)}
    return {topic: {number: each.offset + 1 for number, each in rows.items()} for topic, rows in found.items()}


def _part(target: ExportTarget, topic: str, ends: Mapping[int, int]) -> _Part:
    """Find the unexported offsets of a topic. Raise `LogReplacedError` if the store is behind the export."""
    part = _Part(topic, {}, ExportState())
    part = replace(part, before=target.state([(part.target_id, partition) for partition in ends]))
    for partition, end in sorted(ends.items()):
        done = part.before.positions.get((part.target_id, partition))
        start = 0 if done is None else done.offset
        if start > end:
            raise LogReplacedError(
                f"topic {topic}, partition {partition}: the store is at offset {end - 1}, but was exported up to "
                f"offset {start - 1}; it is another store, or an older copy",
                hint="Export into another directory, or restore the store that was exported.",
            )
        if start < end:
            part.offsets[partition] = (start, end)
    return part


def _columns(*, is_by_date: bool) -> ExportColumns:
    from pyspark.sql.types import DateType, StructField, StructType  # noqa: PLC0415  optional dependency

    read_type = StructType.fromDDL(", ".join(f"`{name}` {kind}" for name, kind in COLUMNS))
    assert isinstance(read_type, StructType), "several columns"
    dated = [StructField(DATE, DateType())] if is_by_date else []
    return ExportColumns(arrow_schema(read_type), read_type, StructType([*read_type.fields, *dated]), None)


# --- These functions run in tasks -------------------------------------------------------------------------------------


def _write_key_range(
    key_range: KeyRange, *, store: str, part: _Part, schema: "pa.Schema", layout: FileLayout
) -> list[WrittenFile]:
    return write_files(_batches(key_range, store, part, schema), layout)


def _batches(key_range: KeyRange, store: str, part: _Part, schema: "pa.Schema") -> Iterator["pa.RecordBatch"]:
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    with (
        closing(BlockingLoop("exactlog-journal-export", closed=_closed)) as loop,
        loop.within(open_key_range(store, key_range)) as opened,
    ):
        gathered: list[dict[str, Any]] = []
        for row in loop.iterate(_rows(opened, part), items_at_a_time=_ROWS_PER_BATCH):
            gathered.append(row)
            if len(gathered) == _ROWS_PER_BATCH:
                yield pa.RecordBatch.from_pylist(gathered, schema=schema)
                gathered = []
        if gathered:
            yield pa.RecordBatch.from_pylist(gathered, schema=schema)


async def _rows(store: JournalStore, part: _Part) -> AsyncIterator[dict[str, Any]]:
    """Yield the events to export from one key range, journal by journal. Raises `DecodeError` for a corrupt event."""
    async for key_id in store.ids(part.topic):
        key = JournalKey(part.topic, key_id)
        head = await store.head(key)
        if head is None or head.offset < part.offsets.get(head.place.partition, (0, 0))[0]:
            continue  # It was purged concurrently, or has no new events.
        try:
            async for row in store.rows(key, head, EVERY_EVENT):
                start, end = part.offsets.get(row.place.partition, (0, 0))
                if start <= row.place.offset < end:
                    yield _columns_of(key, row)
        except DecodeError as error:
            raise DecodeError(
                f"journal {key} cannot be read: {error}", hint="Run `exactlog pipeline verify --store` for details."
            ) from error


def _columns_of(key: JournalKey, row: EventRow) -> dict[str, Any]:
    payload = payload_columns(row.event.payload)
    return {
        "topic": key.topic,
        "id": key.id,
        "seq_nr": row.seq_nr,
        "partition": row.place.partition,
        "offset": row.place.offset,
        "timestamp": _EPOCH + timedelta(milliseconds=row.timestamp_ms),
        "record_id": None if row.record_id is None else str(row.record_id),
        "event_id": row.event_id,
        "tags": sorted(row.event.tags),
        "payload_type": payload.kind,
        "payload_txt": payload.text,
        "payload_bin": payload.content,
        "metadata": encode_row_metadata(row.metadata),
        "headers": list(row.headers.items()),
        "origin": row.origin,
        "version": row.version,
    }


def _closed() -> InvariantError:
    return InvariantError("a store's thread was used outside its context")
