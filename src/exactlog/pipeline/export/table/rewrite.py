"""Reads and replaces the data files of a table in tasks. The driver receives only their descriptions."""

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import pyarrow as pa
from msgspec.structs import replace

from exactlog.pipeline.export.columns.evolution import convert_rows
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.table.checksum import hash_of_offsets
from exactlog.pipeline.export.table.compaction import similar_sizes
from exactlog.pipeline.export.table.files import (
    FileLayout,
    StoredFile,
    WrittenFile,
    discard_files,
    gathered,
    require_root,
    split_by_partition,
    write_files,
)
from exactlog.pipeline.export.table.key_search import open_parquet
from exactlog.pipeline.export.table.periods import with_periods
from exactlog.pipeline.locations import Location
from exactlog.pipeline.tasks import Tasks

_TASKS_PER_CORE: Final = 2
_SMALL_BYTES: Final = 10_000_000
_MERGED_BYTES_MAX: Final = 128 * 1024 * 1024
_SORTED_BYTES_MAX: Final = 64 * 1024 * 1024
_ROWS_PER_BATCH: Final = 4096
_ROWS_PER_FILE_MIN: Final = 500

CHANGE_FOLDER: Final = "_change_data"


class Rewrites:
    """The driver's side of the tasks that prepare one commit.

    Attributes:
        added: the files written so far.
        hash_change: the `hash_of_offsets` of the rows written, less that of the rows read.
        has_feed: whether a merge also writes its changes, as Delta's change data feed needs them.
        changes: those files. Their paths are relative to the table too.
    """

    def __init__(self, tasks: Tasks, layout: FileLayout, columns: ExportColumns, *, has_feed: bool = False) -> None:
        self.has_feed = has_feed
        self.changes: list[WrittenFile] = []
        self.tasks = tasks
        self.layout = layout
        self.columns = columns
        self.added: list[WrittenFile] = []
        self.hash_change = 0

    def run[Item, Result](self, work: Callable[[Item, Rewrite], Result], items: Sequence[Item]) -> list[Result]:
        """Call `work` for each item in a task. The results are in no particular order."""
        count = min(len(items), self.tasks.cores * _TASKS_PER_CORE)
        groups = [items[number::count] for number in range(count)]
        task = partial(_run_task, work=work, layout=self.layout, columns=self.columns)
        results: list[Result] = []
        for added, changes, hash_change, found in self.tasks.run(task, groups):
            self.added += added
            self.changes += changes
            self.hash_change += hash_change
            results += found
        return results

    def discard(self) -> None:
        discard_files(self.layout.root, [*self.added, *self.changes])


type FileRewrite = Callable[[Sequence[StoredFile], Rewrites], Sequence[StoredFile]]
"""Takes the files of a table, writes new ones, and returns those that they replace."""


class Rewrite:
    """The files that one task reads and writes. Its threads may share it.

    Attributes:
        added, changes: the files written so far.
        hashes: the terms of `Rewrites.hash_change`.
    """

    def __init__(self, layout: FileLayout, columns: ExportColumns) -> None:
        self.layout = layout
        self.columns = columns
        self.added: list[WrittenFile] = []
        self.changes: list[WrittenFile] = []
        self.hashes: list[int] = []
        self._schema = columns.arrow_schema

    def read(self, file: StoredFile) -> Iterator[pa.Table]:
        """Yield the rows of a file that is being replaced."""
        return (self._note(rows, sign=-1) for rows in self.peek(file))

    def peek(self, file: StoredFile) -> Iterator[pa.Table]:
        """Yield the rows of a file, in order and with all current columns and types."""
        for batch in self._batches(file) if file.scan is None else file.scan():
            rows = self.with_partition_values(pa.table(batch), file)
            if self.columns.retype_rows is not None:
                rows = self.columns.retype_rows(rows, self.columns)
            yield convert_rows(rows, self._schema, has_binary_floats=self.columns.has_binary_floats)

    def peek_columns(self, file: StoredFile, names: Sequence[str]) -> Iterator[pa.Table]:
        """Yield the rows of a file, with at least these columns."""
        if file.scan is not None:  # Only the scan leaves out the rows that others have deleted.
            yield from self.peek(file)
            return
        schema = pa.schema([self._schema.field(name) for name in names])
        with open_parquet(self.layout.root.child(file.path)) as parquet:
            yield convert_rows(self.with_partition_values(parquet.read(schema.names), file), schema)

    def _batches(self, file: StoredFile) -> Iterator[pa.RecordBatch]:
        with open_parquet(self.layout.root.child(file.path)) as parquet:
            yield from parquet.iter_batches(_ROWS_PER_BATCH)

    def with_partition_values(self, rows: pa.Table, file: StoredFile) -> pa.Table:
        """Add the columns that Delta keeps in its log."""
        if self.layout.style == "iceberg":
            return rows
        rows = rows.drop_columns([name for name in file.partition_values if name in rows.column_names])
        for name, text in file.partition_values.items():
            rows = rows.append_column(name, pa.repeat(self.partition_value(name, text), rows.num_rows))
        return rows

    def partition_value(self, column: str, text: str | None) -> pa.Scalar:
        is_period = any(period.name == column for period in self.layout.periods)
        return pa.array([text], pa.string()).cast(pa.date32() if is_period else self._schema.field(column).type)[0]

    def write_changes(self, parts: Iterable[tuple[str, pa.Table]]) -> None:
        """Write rows of the change feed, each part with its `_change_type`."""
        rows = (part.append_column("_change_type", pa.repeat(kind, len(part))) for kind, part in parts)
        root = self.layout.root.child(CHANGE_FOLDER)
        files = write_files(rows, replace(self.layout, root=root))
        self.changes.extend([replace(file, path=f"{CHANGE_FOLDER}/{file.path}") for file in files])
        _require_uploaded(files, root)

    def write(self, rows: Iterable[pa.Table]) -> None:
        files = write_files((self._note(part, sign=1) for part in rows), self.layout)
        self.added.extend(files)
        _require_uploaded(files, self.layout.root)

    def write_clustered(self, rows: Iterable[pa.Table], *, rows_per_file: int) -> None:
        """Write rows in key order, to files of about `rows_per_file` rows."""
        for chunk in gathered(rows, bytes_max=_SORTED_BYTES_MAX):
            ordered = with_periods(self.layout.keys.sort(chunk, self.layout.names.key), self.layout.periods)
            for _, part in split_by_partition(ordered, self.layout.partition_by):
                size = math.ceil(part.num_rows / max(1, round(part.num_rows / rows_per_file)))
                for start in range(0, part.num_rows, size):
                    self.write([part.slice(start, size)])

    def _note(self, rows: pa.Table, *, sign: int) -> pa.Table:
        if not self.columns.is_transformed:  # Only an upsert needs the hashes, and a transform may drop the offsets.
            self.hashes.append(sign * hash_of_offsets(rows[self.layout.names.offset]))
        return rows


def _require_uploaded(files: Iterable[WrittenFile], root: Location) -> None:
    for file in files:
        root.child(file.path).require_uploaded(file.size_bytes)


def count_rows(files: Iterable[StoredFile | WrittenFile]) -> int:
    return sum(file.row_count or 0 for file in files)


def rows_per_file(table_rows: int) -> int:
    """Return the file size of an upsert table.

    A changed key rewrites its file, and each commit lists all files. With a size that grows as the square root of the
    table, both costs grow as the square root too.
    """
    return max(_ROWS_PER_FILE_MIN, 4 * math.isqrt(table_rows))


def files_to_merge(files: Sequence[StoredFile], *, is_upsert: bool) -> list[list[StoredFile]]:
    """Return groups of small files, oldest first, that should each become fewer files."""
    rows_max = rows_per_file(count_rows(files)) // 2 if is_upsert else math.inf
    partitions: dict[tuple[str | None, ...], list[StoredFile]] = defaultdict(list)
    for file in sorted(files, key=lambda file: file.modified_ms):
        if file.size_bytes < _SMALL_BYTES and (file.row_count or 0) < rows_max:
            partitions[tuple(file.partition_values.values())].append(file)
    groups = [group for small in partitions.values() for group in similar_sizes(small)]
    return [group[: _MERGED_BYTES_MAX // max(file.size_bytes for file in group)] for group in groups]


def compact(files: Sequence[StoredFile], rewrites: Rewrites, *, is_upsert: bool) -> list[StoredFile]:
    """Merge the small files of a table, and return them."""
    groups = files_to_merge(files, is_upsert=is_upsert)
    clustered_rows = rows_per_file(count_rows(files)) if is_upsert else None
    rewrites.run(partial(copy_files, clustered_rows=clustered_rows), groups)
    return [file for group in groups for file in group]


def copy_files(files: Sequence[StoredFile], rewrite: Rewrite, *, clustered_rows: int | None = None) -> None:
    """Write the rows of some files again, together. With `clustered_rows`, sort them into files of that size."""
    rows = (part for file in files for part in rewrite.read(file))
    if clustered_rows is None:
        rewrite.write(rows)
    else:
        rewrite.write_clustered(rows, rows_per_file=clustered_rows)


def _run_task[Item, Result](
    items: Sequence[Item], *, work: Callable[[Item, Rewrite], Result], layout: FileLayout, columns: ExportColumns
) -> tuple[list[WrittenFile], list[WrittenFile], int, list[Result]]:
    require_root(layout.root)
    rewrite = Rewrite(layout, columns)
    try:
        results = [work(item, rewrite) for item in items]
    except BaseException:
        discard_files(layout.root, [*rewrite.added, *rewrite.changes])
        raise
    return rewrite.added, rewrite.changes, sum(rewrite.hashes), results
