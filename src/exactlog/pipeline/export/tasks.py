"""The tasks' side of an export: writes rows to Parquet files.

Each attempt of a task uses unique file names, syncs its files and reports them. A file becomes part of the target only
when the driver commits it, so the files of a failed or killed attempt are never read.
"""

import os
import uuid
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import Struct

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.export.column_names import DATE as DATE  # noqa: PLC0414  the targets import it from here
from exactlog.pipeline.export.columns import ExportColumns
from exactlog.pipeline.export.statistics import ColumnStatistics
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.typed.value_schema import CORRUPT
from exactlog.storage.fs.sync import sync_descriptor

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.parquet as pq

NO_DATE: Final = "__HIVE_DEFAULT_PARTITION__"
"""The directory name for a NULL date in Hive, Spark and Delta."""

WRITTEN: Final = "written string"
"""The schema of a task's result, as Spark DDL. Each row is a `WrittenFile` in JSON."""

ROW_GROUP_BYTES: Final = 32 * 1024 * 1024
OPEN_FILES_MAX: Final = 64
"""The number of dates that a task keeps open. Beyond it, a date can get several files."""


class WrittenFile(Struct, frozen=True):
    """A file that a task wrote.

    Attributes:
        path: relative to the task's root directory.
        date: the date of all its rows. None if they have none, or if files are not partitioned.
        stats: column statistics in Delta Lake's format.
        row_counts: the number of rows from each partition, keyed by `topic/number`.
        corrupt_count: the number of rows with a `_corrupt_record`.
        corrupt_example: one of those values, and why it does not fit.
    """

    path: str
    size_bytes: int
    row_count: int
    modified_ms: int
    date: str | None
    stats: dict[str, Any]
    row_counts: dict[str, int]
    corrupt_count: int = 0
    corrupt_example: str | None = None


def write_slices(
    indexes: "Iterable[pa.RecordBatch]", *, read: Callable[..., Any], write: Callable[..., Any]
) -> "Iterator[pa.RecordBatch]":
    """Read and write in one `mapInArrow` function, so that no row leaves the worker.

    Args:
        indexes: the task numbers.
        read: `read_slices` with its keyword arguments bound.
        write: `write_rows` with its keyword arguments bound.
    """
    yield from write(read(indexes))


def read_slices(
    indexes: "Iterable[pa.RecordBatch]", *, tasks: Sequence[Sequence[Slice]], options: ReadOptions, schema: "pa.Schema"
) -> "Iterator[pa.RecordBatch]":
    """Yield the rows of the tasks with the given numbers. This is a `mapInArrow` function."""
    from exactlog.pipeline.read.source_factory import open_source  # noqa: PLC0415  imported only in workers that read

    with preserve_hints():
        for index in (number.as_py() for batch in indexes for number in batch.column(0)):
            with closing(open_source(options, schema.names)) as source:
                yield from read_rows(source, tasks[index], schema)


def write_rows(
    rows: "Iterable[pa.RecordBatch]", *, root: str, is_by_date: bool, columns: ExportColumns | None = None
) -> "Iterator[pa.RecordBatch]":
    """Write rows to files under `root` and yield their descriptions. This is a `mapInArrow` function."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    files = _DatedFiles(Path(root), is_by_date=is_by_date)
    example = None
    try:
        for batch in rows:
            built = batch if columns is None else columns.build(batch)
            example = example or (None if columns is None else columns.corrupt_example(built))
            files.write(_in_utc(built))
        written = [msgspec.structs.replace(file, corrupt_example=example) for file in files.close()]
    except BaseException:
        files.discard()
        raise
    if written:
        yield pa.RecordBatch.from_pydict({"written": [msgspec.json.encode(file).decode() for file in written]})


def sync_path(path: str | Path) -> None:
    """Make a file, or the names in a directory, durable."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


class _DatedFiles:
    """The files of one task attempt. There is one for each date, unless there are many dates."""

    def __init__(self, root: Path, *, is_by_date: bool) -> None:
        self._root = root
        self._is_by_date = is_by_date
        self._attempt = uuid.uuid4().hex
        self._open: dict[str | None, _OpenFile] = {}  # Least recently written first.
        self._started: list[Path] = []
        self._written: list[WrittenFile] = []

    def write(self, rows: "pa.RecordBatch") -> None:
        for date, part in _by_date(rows) if self._is_by_date else [(None, rows)]:
            file = self._open.pop(date, None) or self._start(date)
            self._open[date] = file
            file.write(part)

    def close(self) -> list[WrittenFile]:
        """Close and sync all files, and return their descriptions."""
        while self._open:
            self._end_first()
        for directory in {path.parent for path in self._started}:
            sync_path(directory)
        if self._started:
            sync_path(self._root)
        return self._written

    def discard(self) -> None:
        """Delete the files of a failed attempt."""
        for path in self._started:
            path.unlink(missing_ok=True)

    def _start(self, date: str | None) -> "_OpenFile":
        if len(self._open) >= OPEN_FILES_MAX:
            self._end_first()
        folder = self._root / f"{DATE}={date or NO_DATE}" if self._is_by_date else self._root
        folder.mkdir(parents=True, exist_ok=True)
        path = folder / f"part-{len(self._started):05d}-{self._attempt}.parquet"
        self._started.append(path)
        return _OpenFile(path, date)

    def _end_first(self) -> None:
        date = next(iter(self._open))
        self._written.append(self._open.pop(date).close(self._root))


class _OpenFile:
    """A Parquet file that buffers rows until they fill a row group."""

    def __init__(self, path: Path, date: str | None) -> None:
        self._path = path
        self._date = date
        self._gathered: list[pa.RecordBatch] = []
        self._gathered_bytes = 0
        self._writer: pq.ParquetWriter | None = None
        self._bounds = ColumnStatistics()
        self._row_counts: Counter[str] = Counter()
        self._corrupt_count = 0

    def write(self, rows: "pa.RecordBatch") -> None:
        self._gathered.append(rows)
        self._gathered_bytes += rows.nbytes
        if self._gathered_bytes >= ROW_GROUP_BYTES:
            self._flush()

    def close(self, root: Path) -> WrittenFile:
        self._flush()
        assert self._writer is not None, "a file is started for its first rows"
        self._writer.close()
        sync_path(self._path)
        found = self._path.stat()
        return WrittenFile(
            path=self._path.relative_to(root).as_posix(),
            size_bytes=found.st_size,
            row_count=self._bounds.row_count,
            modified_ms=found.st_mtime_ns // 1_000_000,
            date=self._date,
            stats=self._bounds.as_delta_stats(),
            row_counts=dict(self._row_counts),
            corrupt_count=self._corrupt_count,
        )

    def _flush(self) -> None:
        import pyarrow as pa  # noqa: PLC0415  optional dependency
        import pyarrow.parquet as pq  # noqa: PLC0415

        if not self._gathered:
            return
        rows = pa.Table.from_batches(self._gathered)
        self._gathered, self._gathered_bytes = [], 0
        if self._writer is None:
            self._writer = pq.ParquetWriter(self._path, rows.schema, compression="snappy")
        self._writer.write_table(rows, row_group_size=rows.num_rows)
        self._bounds.add(rows)
        if CORRUPT in rows.column_names:
            self._corrupt_count += rows.num_rows - rows[CORRUPT].null_count
        counts = rows.group_by(["topic", "partition"]).aggregate([([], "count_all")]).to_pylist()
        self._row_counts.update({f"{row['topic']}/{row['partition']}": row["count_all"] for row in counts})


def _in_utc(rows: "pa.RecordBatch") -> "pa.RecordBatch":
    """Convert timestamps to UTC. Spark passes them in the session's time zone."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    index = rows.schema.get_field_index("timestamp")
    utc = pa.timestamp("us", "UTC")
    if rows.schema.field(index).type == utc:
        return rows
    return rows.set_column(index, pa.field("timestamp", utc), rows.column(index).cast(utc))


def _by_date(rows: "pa.RecordBatch") -> "Iterator[tuple[str | None, pa.RecordBatch]]":
    """Split rows by the date of their timestamp."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency
    import pyarrow.compute as pc  # noqa: PLC0415

    dates = rows.column("timestamp").cast(pa.date32())
    for date in pc.unique(dates).to_pylist():
        mask = pc.is_null(dates) if date is None else pc.fill_null(pc.equal(dates, date), fill_value=False)
        yield (None if date is None else date.isoformat(), rows.filter(mask))


def decode_written(text: str) -> WrittenFile:
    return msgspec.json.decode(text, type=WrittenFile)
