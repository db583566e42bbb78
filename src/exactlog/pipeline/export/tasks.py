"""The tasks' side of an export: reads slices of the log, builds the table's rows, and reports the files written."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

import msgspec

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.export.columns import ExportColumns
from exactlog.pipeline.export.files import FileLayout, WrittenFile, write_files
from exactlog.pipeline.export.partitioning import mark_unfit_values
from exactlog.pipeline.export.table_events import TableEvents
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa

WRITTEN: Final = "written string"
"""The schema of a task's result, as Spark DDL. Each row is a `WrittenFile` in JSON."""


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
    rows: "Iterable[pa.RecordBatch]", *, layout: FileLayout, columns: ExportColumns
) -> "Iterator[pa.RecordBatch]":
    """Write rows of the log to files and yield their descriptions. This is a `mapInArrow` function."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    example: str | None = None
    events = TableEvents(columns)

    def built(batch: "pa.RecordBatch") -> "pa.RecordBatch":
        nonlocal example
        typed = columns.build(_in_utc(batch))
        if layout.style == "staging" and columns.value_format.unwrap is not None:  # An upsert of change events.
            typed = events.take(batch, typed)
        example = example or columns.corrupt_example(typed)
        marked = typed if columns.value_type is None else mark_unfit_values(typed, batch["value"], columns, layout)
        if example is None and (unfit := columns.corrupt_example(marked)):
            example = f"{unfit} (its partition value is empty or too long)"
        return marked

    with preserve_hints():
        files = write_files(map(built, rows), layout)
    if warning := columns.key_warning():
        warn_from_worker(warning)
    if files:
        noted = [msgspec.structs.replace(file, corrupt_example=example, events=events.found()) for file in files]
        texts = [msgspec.json.encode(file).decode() for file in noted]
        yield pa.RecordBatch.from_pydict({"written": texts})


def _in_utc(rows: "pa.RecordBatch") -> "pa.RecordBatch":
    """Convert timestamps to UTC. Spark passes them in the session's time zone."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    index = rows.schema.get_field_index("timestamp")
    utc = pa.timestamp("us", "UTC")
    if rows.schema.field(index).type == utc:
        return rows
    return rows.set_column(index, pa.field("timestamp", utc), rows.column(index).cast(utc))


def decode_written(text: str) -> WrittenFile:
    return msgspec.json.decode(text, type=WrittenFile)
