"""The tasks that convert, fill, count and remove a mirror's stored rows without an event."""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.export.columns.evolution import DigitsLostError
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.mirror.conversions import convert
from exactlog.pipeline.export.table.files import StoredFile
from exactlog.pipeline.export.table.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.table.snapshot_marks import Position
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.value_schema import CORRUPT

_POSITION: Final = ("topic", "partition", "offset", "timestamp", "timestamp_type")
_DELIVERY_MS_MAX: Final = 300_000
"""With the broker's timestamps, a snapshot's rows in other partitions may be this much older than its first row."""
type _Select = Callable[[pa.Table, ExportColumns], pa.Array]


def retype_rows(rows: pa.Table, columns: ExportColumns, *, old: pa.Schema) -> pa.Table:
    """Convert the fields of `old` to their types in `columns`. Raises `DigitsLostError` if a cell would be lost."""
    assert columns.value_type is not None, "change events are decoded"
    new = arrow_schema(columns.value_type)
    stored = columns.value_fields(rows)
    converted = {}
    for field in old:
        if field.name in stored:  # An older file may lack it, and another writer may have stored it differently.
            cells = stored[field.name].cast(field.type)
            try:
                converted[field.name] = convert(cells, new.field(field.name).type, columns.value_format.time_zone)
            except pa.ArrowInvalid as error:
                raise _misfit(field.name) from error
            if converted[field.name].null_count > cells.null_count:
                raise _misfit(field.name)
    return columns.with_value_fields(rows, converted)


def fill_files(
    files: Sequence[StoredFile], rewrites: Rewrites, *, topic: str, defaults: Mapping[str, pa.Scalar]
) -> Sequence[StoredFile]:
    """Replace the NULLs of some fields in a topic's rows. A run that was killed may safely do this again."""
    rewrites.run(partial(_fill, topic=topic, defaults=defaults), files)
    return files


class StaleRows:
    """The `FileRewrite` for the rows of a topic that are older than the start of a snapshot, or than a migration.

    Args:
        with_doubtful: whether a row counts although the broker's timestamps cannot prove that it is older.

    Attributes:
        count: how many the last call found.
    """

    def __init__(self, topic: str, start: Position, *, removes: bool, with_doubtful: bool = False) -> None:
        self.start = start
        self.count = 0
        margin_ms = _DELIVERY_MS_MAX if with_doubtful else -_DELIVERY_MS_MAX
        self._select = partial(_is_stale, topic=topic, start=start, margin_ms=margin_ms)
        self._removes = removes
        self._counts: dict[str, int] = {}  # By path, so that a following export reads each file once.

    def __call__(self, files: Sequence[StoredFile], rewrites: Rewrites) -> Sequence[StoredFile]:
        unread = [file for file in files if file.path not in self._counts]
        known = self._counts | dict(rewrites.run(partial(_count_stale, select=self._select), unread))
        self._counts = {file.path: known[file.path] for file in files}
        self.count = sum(self._counts.values())
        replaced = [file for file in files if self._removes and self._counts[file.path]]
        rewrites.run(partial(_remove_stale, select=self._select, has_feed=rewrites.has_feed), replaced)
        return replaced


class CorruptRows:
    """A `FileRewrite` that changes nothing, and counts the rows that are marked in `_corrupt_record`.

    Attributes:
        counts: how many the last call found, by topic.
    """

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._by_path: dict[str, Counter[str]] = {}

    def __call__(self, files: Sequence[StoredFile], rewrites: Rewrites) -> Sequence[StoredFile]:
        unread = [file for file in files if file.path not in self._by_path]
        known = self._by_path | dict(rewrites.run(_count_corrupt, unread))
        self._by_path = {file.path: known[file.path] for file in files}
        self.counts = sum(self._by_path.values(), Counter())
        return ()


def _count_corrupt(file: StoredFile, rewrite: Rewrite) -> tuple[str, Counter[str]]:
    topic = rewrite.layout.names.topic
    counts: Counter[str] = Counter()
    for rows in rewrite.peek_columns(file, [topic, CORRUPT]):
        counts.update(rows[topic].filter(rows[CORRUPT].is_valid()).to_pylist())
    return file.path, counts


def _misfit(name: str) -> DigitsLostError:
    return DigitsLostError(f"column {name} has a cell that its new type cannot hold; nothing was changed")


def _fill(file: StoredFile, rewrite: Rewrite, *, topic: str, defaults: Mapping[str, pa.Scalar]) -> None:
    def filled(rows: pa.Table) -> pa.Table:
        is_own = pc.equal(rows[rewrite.layout.names.topic], topic)
        old = rewrite.columns.value_fields(rows)
        new = {name: pc.if_else(is_own, old[name].fill_null(cell), old[name]) for name, cell in defaults.items()}
        return rewrite.columns.with_value_fields(rows, new).cast(rows.schema)

    rewrite.write(map(filled, rewrite.read(file)))


def _count_stale(file: StoredFile, rewrite: Rewrite, *, select: _Select) -> tuple[str, int]:
    names = [rewrite.columns.name_of(name) for name in _POSITION]
    masks = (select(rows, rewrite.columns) for rows in rewrite.peek_columns(file, names))
    return file.path, sum(mask.true_count for mask in masks)


def _remove_stale(file: StoredFile, rewrite: Rewrite, *, select: _Select, has_feed: bool) -> None:
    if has_feed:
        rewrite.write_changes(("delete", rows.filter(select(rows, rewrite.columns))) for rows in rewrite.peek(file))
    rewrite.write(rows.filter(pc.invert(select(rows, rewrite.columns))) for rows in rewrite.read(file))


def _is_stale(rows: pa.Table, columns: ExportColumns, *, topic: str, start: Position, margin_ms: int) -> pa.Array:
    """Mark the rows that are older. One that another program has added has no position, and stays."""
    topics, partitions, offsets, times, time_types = (rows[columns.name_of(name)] for name in _POSITION)
    before_ms = pc.if_else(pc.equal(time_types, "LogAppendTime"), start.time_ms + margin_ms, start.time_ms)
    is_earlier = pc.less(times.cast(pa.int64()), pc.multiply(before_ms, 1000))
    is_older = pc.if_else(pc.equal(partitions, start.partition), pc.less(offsets, start.offset), is_earlier)
    return pc.and_(pc.equal(topics, topic), is_older).fill_null(fill_value=False).combine_chunks()
