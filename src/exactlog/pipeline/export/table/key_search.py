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
from msgspec.structs import replace

from exactlog.pipeline.export.table.key_identity import Bounds, KeyIdentity
from exactlog.pipeline.locations import Location

ROW: Final = "_exactlog_row"
_THREADS: Final = 8


class KeyRange(Struct, frozen=True):
    """The keys from `start` up to but excluding `end`. None means no end."""

    start: bytes = b""
    end: bytes | None = None

    def overlaps(self, bounds: Bounds) -> bool:
        return bounds is None or (bounds[1] >= self.start and self._is_before_end(bounds[0]))

    def contains(self, bounds: Bounds) -> bool:
        if bounds is None:
            return self == KeyRange()
        return bounds[0] >= self.start and self._is_before_end(bounds[1])

    def mask(self, keys: pa.Array) -> pa.Array:
        is_inside = pc.greater_equal(keys, self.start)
        return is_inside if self.end is None else pc.and_(is_inside, pc.less(keys, self.end))

    def _is_before_end(self, key: bytes) -> bool:
        return self.end is None or key < self.end


class _RowGroup(Struct, frozen=True):
    """A row group. `bounds` are its least and greatest key, or None if its file does not state them."""

    first_row: int
    bounds: Bounds
    has_nulls: bool


class KeySearch(Struct, frozen=True):
    """Searches some files under one root. The driver reads their footers, and sends each task its part.

    Attributes:
        column: the name of the keys.
        identity: what the methods mean by a key.
        groups: the row groups of each file.
    """

    root: Location
    column: str
    identity: KeyIdentity
    groups: dict[str, list[_RowGroup]] = {}

    def of_files(self, paths: Sequence[str]) -> KeySearch:
        """Return a search of these files. It reads only the footers that this one lacks, because files never change."""
        new = [path for path in paths if path not in self.groups]
        with ThreadPoolExecutor(_THREADS) as pool:
            known = self.groups | dict(zip(new, pool.map(self._row_groups, new), strict=True))
        return replace(self, groups={path: known[path] for path in paths})

    def within(self, keys: KeyRange) -> KeySearch:
        """Return a search of the files that may have keys of a range."""
        kept = {
            path: groups for path, groups in self.groups.items() if any(keys.overlaps(each.bounds) for each in groups)
        }
        return replace(self, groups=kept)

    def is_inside(self, path: str, keys: KeyRange) -> bool:
        """Return whether all keys of a file are known to be in a range."""
        return all(keys.contains(group.bounds) for group in self.groups[path])

    def read(self, keys: KeyRange) -> Iterator[pa.Table]:
        """Yield all rows whose keys are in a range."""
        for path, groups in self.groups.items():
            with open_parquet(self.root.child(path)) as file:
                for number, group in enumerate(groups):
                    if keys.overlaps(group.bounds):
                        rows = file.read_row_group(number)
                        yield rows.filter(keys.mask(self.identity.of(rows[self.column])))

    def read_keyless(self, path: str) -> Iterator[pa.Table]:
        """Yield the rows of a file that have no key."""
        for number, group in enumerate(self.groups[path]):
            if group.has_nulls:
                with open_parquet(self.root.child(path)) as file:
                    yield file.read_row_group(number).filter(pc.field(self.column).is_null())

    def find(self, keys: pa.Array, columns: Sequence[str]) -> dict[str, pa.Table]:
        """Return the matching rows of each file that has any, with their positions in the column `ROW`.

        Args:
            keys: distinct keys in ascending order.
            columns: the columns to read, as far as a file has them.
        """
        with ThreadPoolExecutor(_THREADS) as pool:
            found = pool.map(partial(self._find_in, keys=keys, columns=columns), self.groups)
            return {path: rows for path, rows in zip(self.groups, found, strict=True) if rows is not None}

    def _find_in(self, path: str, *, keys: pa.Array, columns: Sequence[str]) -> pa.Table | None:
        if not any(len(_within(keys, group)) for group in self.groups[path]):
            return None
        found = []
        with open_parquet(self.root.child(path)) as file:
            stored = file.schema_arrow.names
            for number, group in enumerate(self.groups[path]):
                if len(wanted := _within(keys, group)):
                    rows = file.read_row_group(number, [name for name in columns if name in stored])
                    positions = pc.indices_nonzero(pc.is_in(self.identity.of(rows[self.column]), wanted))
                    if len(positions):
                        in_file = positions.to_numpy().astype(np.int64) + group.first_row
                        found.append(_without_views(rows).take(positions).append_column(ROW, pa.array(in_file)))
        return pa.concat_tables(found) if found else None

    def _row_groups(self, path: str) -> list[_RowGroup]:
        with open_parquet(self.root.child(path)) as file:
            metadata = file.metadata
        index = [metadata.schema.column(number).path for number in range(metadata.num_columns)].index(self.column)
        stated = self.identity.stated_bounds(path, metadata.metadata or {})
        groups: list[_RowGroup] = []
        first_row = 0
        for group in map(metadata.row_group, range(metadata.num_row_groups)):
            statistics = group.column(index).statistics
            bounds = None
            if stated is not None:
                bounds = stated[len(groups)]
            elif statistics is not None and statistics.has_min_max:
                bounds = self.identity.bounds_between(statistics.min, statistics.max)
            has_nulls = statistics is None or statistics.null_count != 0
            groups.append(_RowGroup(first_row, bounds, has_nulls))
            first_row += group.num_rows
        return groups


@contextmanager
def open_parquet(location: Location) -> Iterator[pq.ParquetFile]:
    """Open a file that any writer may have written. Raises `StorageError`."""
    with location.errors("read", is_one_call=False), location.open() as stream:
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
