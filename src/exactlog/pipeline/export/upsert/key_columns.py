"""Detects that the primary key of change events has other columns than before.

Such an event would neither replace nor delete the row of its old key. A key of one column may be renamed. Two names are
different columns if the events that have one as their key also have the other as a field.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import combinations
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import Struct

from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.export.table.files import FileLayout, StoredFile
from exactlog.pipeline.export.table.key_search import open_parquet
from exactlog.pipeline.export.table.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.table.target import SchemaDiffersError

_log = logging.getLogger("exactlog.pipeline")

_ROWS_PER_BATCH: Final = 1024
_HINT: Final = (
    "Take a new snapshot into a new topic, and export that into a new table. "
    f"To continue and keep the rows of the old keys, {how_to_accept(SchemaDiffersError.code)}."
)


type Names = tuple[str, ...]


class SeenColumns(Struct, frozen=True):
    """What some events of a topic show about its primary key.

    Attributes:
        keys: the column names of their keys.
        pairs: the name of a key's only column, together with that of each field in its events.
    """

    keys: frozenset[Names] = frozenset()
    pairs: frozenset[frozenset[str]] = frozenset()

    def __or__(self, other: SeenColumns) -> SeenColumns:
        return SeenColumns(self.keys | other.keys, self.pairs | other.pairs)

    def conflicts(self) -> set[tuple[Names, Names]]:
        return {
            (one, other)
            for one, other in combinations(sorted(self.keys), 2)
            if len(one) > 1 or len(other) > 1 or frozenset(one + other) in self.pairs
        }


type ColumnsByTopic = dict[str, SeenColumns]


class KeyColumns:
    """Checks the merges into one table. With `accepts_loss`, it logs a warning instead of raising an error."""

    def __init__(self, *, accepts_loss: bool) -> None:
        self._accepts_loss = accepts_loss
        self._known: ColumnsByTopic = {}

    def check(
        self,
        parts: Iterable[ColumnsByTopic],
        truncated: Collection[str],
        files: Sequence[StoredFile],
        rewrites: Rewrites,
    ) -> None:
        """Raise `SchemaDiffersError` if the new keys of a topic differ from each other or from the table's."""
        new: ColumnsByTopic = defaultdict(SeenColumns)
        for part in parts:
            for topic, columns in part.items():
                new[topic] |= columns
        known = self._known | {topic: SeenColumns() for topic in truncated}
        if files and (unknown := new.keys() - known.keys()):
            (stored,) = rewrites.run(partial(_stored_columns, unknown), [files])
            known |= stored
        for topic, columns in new.items():
            reported = self._known.get(topic, SeenColumns()).conflicts()
            known[topic] = columns | known.get(topic, SeenColumns())
            if conflicts := known[topic].conflicts() - reported:
                self._report(topic, min(conflicts))
        self._known = known

    def _report(self, topic: str, conflict: tuple[Names, Names]) -> None:
        one, other = (", ".join(names) or "one without a name" for names in conflict)
        problem = (
            f"some keys of topic {topic} have the columns ({one}) and others have ({other}), so an event with the new "
            "primary key cannot replace or delete a row with the old one"
        )
        if not self._accepts_loss:
            raise SchemaDiffersError(problem, hint=_HINT)
        _log.warning("%s", problem)


def columns_by_topic(events: pa.Table, identities: pa.ChunkedArray, rewrite: Rewrite) -> ColumnsByTopic:
    """Summarize the written rows of new events, whose keys have these identities."""
    found: ColumnsByTopic = defaultdict(SeenColumns)
    for (topic, names), positions in _positions_by_key_columns(events, identities, rewrite.layout).items():
        fields = _sent_fields(events, pa.array(positions), rewrite.columns) if len(names) == 1 else ()
        pairs = frozenset(frozenset({*names, field}) for field in fields if field.lower() != names[0].lower())
        found[topic] |= SeenColumns(frozenset({names}), pairs)
    return found


def _positions_by_key_columns(
    rows: pa.Table, identities: pa.ChunkedArray, layout: FileLayout
) -> dict[tuple[str, Names], list[int]]:
    """Group rows by their topic and the columns of their key. A key that is its own identity was not decoded."""
    topics = rows[layout.names.topic].to_pylist()
    keys = rows[layout.names.key].to_pylist()
    groups = defaultdict(list)
    for position, (topic, key, identity) in enumerate(zip(topics, keys, identities.to_pylist(), strict=True)):
        if key != identity:
            groups[topic, layout.keys.column_names(key)].append(position)
    return groups


def _sent_fields(events: pa.Table, positions: pa.Array, columns: ExportColumns) -> Iterator[str]:
    """Yield the fields that some of these events certainly have."""
    may_have_defaults = columns.open_lookup is not None  # An Avro default fills a missing field with a constant.
    for name, column in columns.value_fields(events).items():
        cells = column.take(positions).drop_null()
        if not len(cells):
            continue
        if not may_have_defaults or not cells[1:].equals(cells[:-1]):
            yield name


def _stored_columns(topics: set[str], files: Sequence[StoredFile], rewrite: Rewrite) -> ColumnsByTopic:
    """Read only the first keys of each topic, because the merges that wrote the others have compared them."""
    layout = rewrite.layout
    found: ColumnsByTopic = defaultdict(SeenColumns)
    for file in files:
        for stored in _stored_keys(file, rewrite):
            is_wanted = pc.field(layout.names.topic).cast(pa.string()).isin(list(topics - found.keys()))
            rows = stored.filter(is_wanted)
            identities = layout.keys.of(rows[layout.names.key])
            for topic, names in _positions_by_key_columns(rows, identities, layout):
                found[topic] |= SeenColumns(frozenset({names}))
            if topics == found.keys():
                return found
    return found


def _stored_keys(file: StoredFile, rewrite: Rewrite) -> Iterator[pa.Table]:
    if file.scan is not None:  # Only the scan leaves out the rows that others have deleted.
        yield from rewrite.peek(file)
        return
    names = rewrite.layout.names
    with open_parquet(rewrite.layout.root.child(file.path)) as parquet:
        columns = [name for name in (names.topic, names.key) if name in parquet.schema_arrow.names]
        for batch in parquet.iter_batches(_ROWS_PER_BATCH, columns=columns):
            yield rewrite.with_partition_values(pa.table(batch), file)
