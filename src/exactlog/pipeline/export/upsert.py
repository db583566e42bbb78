"""Applies new records to a Delta table that holds the latest row of each key.

The table's files are small and sorted by key, and a merge rewrites only those in which a row changes. `upsert_order`
defines the latest record. A record without a key replaces nothing, so it is always added.
"""

from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.log.commit_spans import SpanLookup
from exactlog.pipeline.export.delta_files import Rewrite, rows_per_file
from exactlog.pipeline.export.delta_log import StoredFile
from exactlog.pipeline.export.files import FileLayout
from exactlog.pipeline.export.key_search import ROW, KeySearch
from exactlog.pipeline.export.upsert_marks import Marks
from exactlog.pipeline.export.upsert_order import KEY, RANKS, latest_records, ranks_of
from exactlog.pipeline.typed.value_schema import CORRUPT

_THREADS: Final = 4
_RANKED: Final = ("topic", "key", "partition", "offset", "timestamp", "timestamp_type")


class Upserts:
    """Prepares the merges into one table.

    Attributes:
        marks: the table's marks.

    Args:
        spans: see `latest_records`.
    """

    def __init__(self, layout: FileLayout, spans: SpanLookup | None = None) -> None:
        self.marks = Marks(layout.root)
        self._names = layout.names
        self._search = KeySearch(layout.root, layout.names.key)
        self._spans = spans

    def merge(
        self, new: pa.Table, files: Sequence[StoredFile], marks_id: int, rewrite: Rewrite, truncated: Mapping[str, int]
    ) -> tuple[list[StoredFile], int]:
        """Write the files and marks that apply new records. Return the replaced files and the id of the new marks.

        Args:
            new: the records, with the table's columns.
            files: the table's files.
            marks_id: the table's marks.
            rewrite: receives the new files.
            truncated: for each topic whose source table was truncated, the offset of that event among the records.
        """
        names = self._names
        for topic, offset in truncated.items():
            new = new.filter((pc.field(names.topic) != topic) | (pc.field(names.offset) > offset))
        marks_id = self.marks.without(marks_id, truncated)
        is_keyless = new[names.key].is_null()
        keyless, keyed = new.filter(is_keyless), new.filter(pc.invert(is_keyless))
        keys = pc.unique(keyed[names.key]).cast(pa.binary()).sort()
        stored = _without_topics(self._stored_ranks(files, keys, rewrite), "topic", truncated)
        known = pa.concat_tables([stored.select(RANKS.names), *self.marks.find(marks_id, keys)])
        latest = latest_records(_ranks(keyed, rewrite, is_deleted=_is_deleted(keyed, rewrite)), known, self._spans)
        winners = keyed.take(latest.rows).combine_chunks()
        is_deleted = _is_deleted(winners, rewrite)
        is_pending = ~is_deleted

        numbered = latest.ranks.select(KEY).append_column("winner", pa.array(np.arange(winners.num_rows)))
        replaced = stored.join(numbered, KEY, join_type="inner")
        replaced = replaced.group_by("file", use_threads=False).aggregate([(ROW, "list"), ("winner", "list")])
        nothing = np.empty(0, np.int64)
        changes = {number: (nothing, nothing) for number in range(len(files)) if truncated}
        for number, rows, members in zip(
            replaced["file"], replaced[f"{ROW}_list"], replaced["winner_list"], strict=True
        ):
            # A row stays in its file unless its partition changes, because that keeps the files' key ranges narrow.
            file, staying = files[number.as_py()], np.unique(members.values.to_numpy())
            staying = staying[is_pending[staying] & _is_in_partition(winners, staying, file, rewrite)]
            is_pending[staying] = False
            changes[number.as_py()] = rows.values.to_numpy(), staying

        write = partial(rewrite.write_clustered, rows_per_file=rows_per_file(files, int(is_pending.sum())))
        contents = [
            (
                _without_topics(rows, names.topic, truncated)
                for rows in _changed(rewrite.read(files[number]), gone, winners, kept)
            )
            for number, (gone, kept) in changes.items()
        ]
        with ThreadPoolExecutor(_THREADS) as pool:
            list(pool.map(write, contents))
        write([winners.filter(is_pending), keyless.filter(~_is_deleted(keyless, rewrite))])
        hidden = latest.ranks.filter(pc.or_(latest.is_outranked, pa.array(is_deleted)))
        return [files[number] for number in changes], self.marks.add(marks_id, hidden)

    def _stored_ranks(self, files: Sequence[StoredFile], keys: pa.Array, rewrite: Rewrite) -> pa.Table:
        """Return the ranks of the table's rows with these keys, and the file number and position of each."""
        columns = (*map(rewrite.columns.name_of, _RANKED), CORRUPT)
        found = self._search.find([file.path for file in files], keys, columns)
        parts = [pa.schema([*RANKS, ("file", pa.int64()), (ROW, pa.int64())]).empty_table()]
        for number, file in enumerate(files):
            if (rows := found.get(file.path)) is not None:
                ranks = _ranks(
                    rewrite.with_partition_values(rows, file), rewrite, is_deleted=np.zeros(len(rows), np.bool_)
                )
                parts.append(ranks.append_column("file", pa.repeat(number, len(rows))).append_column(ROW, rows[ROW]))
        return pa.concat_tables(parts)


def _ranks(rows: pa.Table, rewrite: Rewrite, *, is_deleted: "np.typing.NDArray[np.bool_]") -> pa.Table:
    """Rank rows. A delete event is good even if its old row is corrupt, because only its key matters."""
    is_readable = np.asarray(rows[CORRUPT].is_null(), np.bool_) if CORRUPT in rows.column_names else True
    records = pa.table({name: rows[rewrite.columns.name_of(name)] for name in _RANKED})
    is_good = pa.array(is_deleted | is_readable, pa.bool_())
    return ranks_of(records, is_good=is_good, is_deleted=pa.array(is_deleted, pa.bool_()))


def _without_topics(rows: pa.Table, column: str, topics: Mapping[str, int]) -> pa.Table:
    return rows.filter(~pc.field(column).isin(list(topics))) if topics else rows


def _is_deleted(rows: pa.Table, rewrite: Rewrite) -> "np.typing.NDArray[np.bool_]":
    return np.asarray(rewrite.columns.is_deleted(rows), dtype=np.bool_)


def _is_in_partition(
    rows: pa.Table, numbers: "np.typing.NDArray[np.int64]", file: StoredFile, rewrite: Rewrite
) -> "np.typing.NDArray[np.bool_]":
    matches = np.ones(len(numbers), dtype=np.bool_)
    for name, text in file.partition_values.items():
        value = pa.repeat(rewrite.partition_value(name, text), 1)
        matches &= np.asarray(pc.is_in(rows[name].take(numbers), value), dtype=np.bool_)  # It also matches NULL.
    return matches


def _changed(
    rows: Iterator[pa.Table],
    positions: "np.typing.NDArray[np.int64]",
    winners: pa.Table,
    staying: "np.typing.NDArray[np.int64]",
) -> Iterator[pa.Table]:
    """Yield a file's rows without those at the positions, and then the winners that stay in the file."""
    start = 0
    for part in rows:
        yield part.filter(~np.isin(np.arange(start, start + part.num_rows), positions))
        start += part.num_rows
    yield winners.take(staying)
