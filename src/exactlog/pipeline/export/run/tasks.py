"""The tasks' side of an export: reads slices of the log, builds the table's rows, and reports the files written."""

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

import msgspec

from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.table.events import TableEvents
from exactlog.pipeline.export.table.files import FileLayout, WrittenFile, write_files
from exactlog.pipeline.export.table.partitioning import mark_unfit_values
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa

type Reader = Callable[[Iterable[pa.RecordBatch]], Generator[pa.RecordBatch]]
"""Turns the input of a task into rows of the log. Close the result, because it may hold a connection to the broker."""

_AFTER_MISFIT: Final = (
    "These records were not committed, and the export cannot change that type. Export into a new target, whose types "
    "then fit all records. To continue in this one, give the schema {same}. It converts such a value, as 01067 "
    "to 1067, or else has it only in _corrupt_record."
)


class RecordCounts(msgspec.Struct):
    """What a task read. `WrittenFile` describes the attributes."""

    row_counts: Counter[str] = msgspec.field(default_factory=Counter)
    corrupt_count: int = 0
    corrupt_example: str | None = None


def read_slices(
    indexes: "Iterable[pa.RecordBatch]", *, tasks: Sequence[Sequence[Slice]], options: ReadOptions, schema: "pa.Schema"
) -> "Generator[pa.RecordBatch]":
    """Yield the rows of the tasks with the given numbers."""
    from exactlog.pipeline.read.source_factory import open_source  # noqa: PLC0415  imported only in workers that read

    with preserve_hints():
        for index in (number.as_py() for batch in indexes for number in batch.column(0)):
            with closing(open_source(options, schema.names)) as source:
                yield from read_rows(source, tasks[index], schema)


def given_rows(rows: "Iterable[pa.RecordBatch]") -> "Generator[pa.RecordBatch]":
    """Yield the input of a task that already consists of rows of the log."""
    yield from rows


def copy_rows(
    inputs: "Iterable[pa.RecordBatch]", *, read: Reader, layout: FileLayout, columns: ExportColumns
) -> list[WrittenFile]:
    """Read a task's rows, and write them to files."""
    with closing(read(inputs)) as rows:
        return write_rows(rows, layout=layout, columns=columns)


def write_rows(rows: "Iterable[pa.RecordBatch]", *, layout: FileLayout, columns: ExportColumns) -> list[WrittenFile]:
    """Write rows of the log to files."""
    example: str | None = None
    events = TableEvents(columns)
    is_upsert = layout.style == "staging"
    is_mirror = is_upsert and columns.value_format.unwrap is not None
    build = events.take if is_mirror else columns.build

    def built(batch: "pa.RecordBatch") -> "pa.RecordBatch":
        nonlocal example
        typed = build(in_utc(batch))
        if not is_upsert:  # An upsert marks the row instead, because the key's old row must not stay current.
            columns.require_fit(typed, hint=_AFTER_MISFIT)
        example = example or columns.corrupt_example(typed)
        marked = typed if columns.value_type is None else mark_unfit_values(typed, batch["value"], columns, layout)
        if example is None and (unfit := columns.corrupt_example(marked)):
            example = f"{unfit} (its partition value is empty or too long)"
        return marked

    files = write_files(map(built, rows), layout)
    if warning := columns.key_warning():
        warn_from_worker(warning)
    found = {
        "corrupt_example": example,
        "events": events.found(),
        "snapshot_marks": tuple(events.snapshot_marks),
    }
    return [msgspec.structs.replace(file, **found) for file in files]


def in_utc(rows: "pa.RecordBatch") -> "pa.RecordBatch":
    """Convert timestamps to UTC. Spark passes them in the session's time zone."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    index = rows.schema.get_field_index("timestamp")
    utc = pa.timestamp("us", "UTC")
    if rows.schema.field(index).type == utc:
        return rows
    return rows.set_column(index, pa.field("timestamp", utc), rows.column(index).cast(utc))
