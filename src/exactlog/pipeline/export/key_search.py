"""Finds the rows of some keys in Parquet files. It reads only the row groups whose key range includes one of them."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from msgspec import Struct

from exactlog.pipeline.locations import Location

ROW: Final = "_exactlog_row"
_THREADS: Final = 8


class _RowGroup(Struct, frozen=True):
    """A row group. `bounds` are its least and greatest key, or None if its file does not state them."""

    first_row: int
    bounds: tuple[bytes, bytes] | None


class KeySearch:
    """Searches the files under one root. It caches their key ranges, because a file never changes."""

    def __init__(self, root: Location, column: str) -> None:
        self._root = root
        self._column = column
        self._groups: dict[str, list[_RowGroup]] = {}

    def find(self, paths: Sequence[str], keys: pa.Array, columns: Sequence[str]) -> dict[str, pa.Table]:
        """Return the matching rows of each file that has any, with their positions in the column `ROW`.

        Args:
            paths: all current files.
            keys: distinct keys in ascending order.
            columns: the columns to read, as far as a file has them.
        """
        self._groups = {path: self._groups[path] for path in paths if path in self._groups}
        with ThreadPoolExecutor(_THREADS) as pool:
            found = pool.map(partial(self._find_in, keys=keys, columns=columns), paths)
            return {path: rows for path, rows in zip(paths, found, strict=True) if rows is not None}

    def _find_in(self, path: str, *, keys: pa.Array, columns: Sequence[str]) -> pa.Table | None:
        if path in self._groups and not any(len(_within(keys, group)) for group in self._groups[path]):
            return None
        found = []
        with open_parquet(self._root.child(path)) as file:
            self._groups[path] = list(self._row_groups(file.metadata))
            for number, group in enumerate(self._groups[path]):
                if len(wanted := _within(keys, group)):
                    rows = file.read_row_group(number, [name for name in columns if name in file.schema_arrow.names])
                    positions = pc.indices_nonzero(pc.is_in(rows[self._column].cast(pa.binary()), wanted))
                    if len(positions):
                        in_file = positions.to_numpy().astype(np.int64) + group.first_row
                        found.append(_without_views(rows).take(positions).append_column(ROW, pa.array(in_file)))
        return pa.concat_tables(found) if found else None

    def _row_groups(self, metadata: pq.FileMetaData) -> Iterator[_RowGroup]:
        index = [metadata.schema.column(number).path for number in range(metadata.num_columns)].index(self._column)
        first_row = 0
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            statistics = group.column(index).statistics
            is_bounded = statistics is not None and statistics.has_min_max
            yield _RowGroup(first_row, (statistics.min, statistics.max) if is_bounded else None)
            first_row += group.num_rows


@contextmanager
def open_parquet(location: Location) -> Iterator[pq.ParquetFile]:
    """Open a file that any writer may have written. Raises `StorageError`."""
    with location.errors("read"), location.filesystem().open_input_file(location.path) as stream:
        yield pq.ParquetFile(stream, coerce_int96_timestamp_unit="us", pre_buffer=not location.is_local)


def _within(keys: pa.Array, group: _RowGroup) -> pa.Array:
    if group.bounds is None:
        return keys
    start = bisect_left(keys, group.bounds[0], key=pa.BinaryScalar.as_py)
    return keys[start : bisect_right(keys, group.bounds[1], lo=start, key=pa.BinaryScalar.as_py)]


def _without_views(rows: pa.Table) -> pa.Table:
    """Replace the view types that delta-rs may record in a file, because Arrow cannot select rows from them."""
    plain = {pa.string_view(): pa.string(), pa.binary_view(): pa.binary()}
    return rows.cast(pa.schema([field.with_type(plain.get(field.type, field.type)) for field in rows.schema]))
