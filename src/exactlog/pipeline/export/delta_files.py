"""Reads and rewrites the data files of a Delta table on the driver, and deletes those that are no longer needed."""

import math
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

import pyarrow as pa

from exactlog.pipeline.export.columns import ExportColumns
from exactlog.pipeline.export.compaction import similar_sizes
from exactlog.pipeline.export.delta_log import DeltaLog, StoredFile
from exactlog.pipeline.export.evolution import convert_rows
from exactlog.pipeline.export.files import (
    FileLayout,
    WrittenFile,
    discard_files,
    gathered,
    split_by_partition,
    write_files,
)
from exactlog.pipeline.export.key_search import open_parquet

RETENTION_S_DEFAULT: Final = 7 * 24 * 3600
"""Delta's default for `delta.deletedFileRetentionDuration`."""

_SMALL_BYTES: Final = 10_000_000
_MERGED_BYTES_MAX: Final = 128 * 1024 * 1024
_SORTED_BYTES_MAX: Final = 64 * 1024 * 1024
_ROWS_PER_BATCH: Final = 4096
_ROWS_PER_FILE_MIN: Final = 500
_INTERVAL: Final = re.compile(r"(?:interval\s+)?(\d+)\s+(second|minute|hour|day|week)s?")
_SECONDS: Final = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400, "week": 604_800}


class Rewrite:
    """The files that the driver writes for one commit.

    Attributes:
        added: the files written so far.
    """

    def __init__(self, layout: FileLayout, columns: ExportColumns) -> None:
        self.layout = layout
        self.columns = columns
        self.added: list[WrittenFile] = []
        self._schema = columns.arrow_schema

    def read(self, file: StoredFile) -> Iterator[pa.Table]:
        """Yield the rows of a file in order, with all current columns and types."""
        with open_parquet(self.layout.root.child(file.path)) as parquet:
            for batch in parquet.iter_batches(_ROWS_PER_BATCH):
                rows = self.with_partition_values(pa.table(batch), file)
                yield convert_rows(rows, self._schema, has_binary_floats=self.columns.has_binary_floats)

    def with_partition_values(self, rows: pa.Table, file: StoredFile) -> pa.Table:
        """Add the columns that Delta keeps in its log."""
        rows = rows.drop_columns([name for name in file.partition_values if name in rows.column_names])
        for name, text in file.partition_values.items():
            rows = rows.append_column(name, pa.repeat(self.partition_value(name, text), rows.num_rows))
        return rows

    def partition_value(self, column: str, text: str | None) -> pa.Scalar:
        return pa.array([text], pa.string()).cast(self._schema.field(column).type)[0]

    def write(self, rows: Iterable[pa.Table]) -> None:
        self.added += write_files(rows, self.layout)

    def write_clustered(self, rows: Iterable[pa.Table], *, rows_per_file: int) -> None:
        """Write rows in key order, to files of about `rows_per_file` rows."""
        for chunk in gathered(rows, bytes_max=_SORTED_BYTES_MAX):
            for _, part in split_by_partition(
                chunk.sort_by([(self.layout.names.key, "ascending")]), self.layout.partition_by
            ):
                size = math.ceil(part.num_rows / max(1, round(part.num_rows / rows_per_file)))
                for start in range(0, part.num_rows, size):
                    self.write([part.slice(start, size)])

    def discard(self) -> None:
        discard_files(self.layout.root, self.added)


def rows_per_file(files: Sequence[StoredFile], new_rows: int = 0) -> int:
    """Return the file size of an upsert table.

    A changed key rewrites its file, and each commit lists all files. With a size that grows as the square root of the
    table, both costs grow as the square root too.
    """
    return max(_ROWS_PER_FILE_MIN, 4 * math.isqrt(new_rows + sum(file.row_count or 0 for file in files)))


def files_to_merge(files: Sequence[StoredFile], *, is_upsert: bool) -> list[list[StoredFile]]:
    """Return groups of small files, oldest first, that should each become fewer files."""
    rows_max = rows_per_file(files) // 2 if is_upsert else math.inf
    partitions: dict[tuple[str | None, ...], list[StoredFile]] = defaultdict(list)
    for file in sorted(files, key=lambda file: file.modified_ms):
        if file.size_bytes < _SMALL_BYTES and (file.row_count or 0) < rows_max:
            partitions[tuple(file.partition_values.values())].append(file)
    groups = [group for small in partitions.values() for group in similar_sizes(small)]
    return [group[: _MERGED_BYTES_MAX // max(file.size_bytes for file in group)] for group in groups]


def retention_s(log: DeltaLog) -> int:
    """Return how long the table keeps the files of its earlier versions. An unknown notation counts as a century."""
    text = log.table.metadata().configuration.get("delta.deletedFileRetentionDuration")
    if text is None:
        return RETENTION_S_DEFAULT
    match = _INTERVAL.fullmatch(text.strip().lower())
    return 36_500 * _SECONDS["day"] if match is None else int(match[1]) * _SECONDS[match[2]]


def vacuum(log: DeltaLog) -> None:
    """Delete the data files that were removed before the retention period, and old files of killed runs.

    Delta's own vacuum would also delete any other old file under the table's directory, such as those of a table in a
    subdirectory. With a short retention, it would delete the files that a concurrent run is about to commit.
    """
    kept_s = retention_s(log)
    # delta-rs takes only whole hours, and without them it falls back to a week if it cannot parse the setting.
    hours = None if kept_s < _SECONDS["hour"] else math.ceil(kept_s / _SECONDS["hour"])
    find = partial(log.table.vacuum, dry_run=True, enforce_retention_duration=False)
    with log.location.errors("list"):
        unused = {*find(hours), *find(max(hours or 0, RETENTION_S_DEFAULT // _SECONDS["hour"]), full=True)}
    depth = len(log.table.metadata().partition_columns)
    data_file = re.compile(rf"(?:[^/=]+=[^/]*/){{{depth}}}part-[^/]*\.parquet")
    for path in unused - {file.path for file in log.files()}:
        if data_file.fullmatch(path):
            log.location.child(path).delete()
