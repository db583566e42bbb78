"""Detects that the JSON keys of change events have gained, lost or renamed a column.

Such an event would neither replace nor delete the row of its old key. `key_versions` checks keys with a schema id.
"""

import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.export.files import StoredFile
from exactlog.pipeline.export.key_identity import column_names
from exactlog.pipeline.export.key_search import open_parquet
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.export.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.target import SchemaDiffersError

_log = logging.getLogger("exactlog.pipeline")

ColumnsByTopic: TypeAlias = dict[str, set[tuple[str, ...]]]
"""The distinct `column_names` of each topic's keys."""

_ROWS_PER_BATCH: Final = 1024
_HINT: Final = (
    "Take a new snapshot into a new topic, and export that into a new table. "
    f"To continue and keep the rows of the old keys, {how_to_accept(SchemaDiffersError.code)}."
)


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
        new: ColumnsByTopic = defaultdict(set)
        for part in parts:
            for topic, columns in part.items():
                new[topic] |= columns
        known = self._known | {topic: set() for topic in truncated}
        if files and (unknown := new.keys() - known.keys()):
            (stored,) = rewrites.run(partial(_stored_columns, unknown), [files])
            known |= stored
        for topic, columns in new.items():
            known[topic] = columns | known.get(topic, set())
            if len(known[topic]) > 1 and known[topic] != self._known.get(topic):
                self._report(topic, known[topic])
        self._known = known

    def _report(self, topic: str, columns: Collection[tuple[str, ...]]) -> None:
        one, other, *_ = (f"the columns {names}" if names else "one column" for names in sorted(columns))
        problem = (
            f"some keys of topic {topic} have {one} and others have {other}, so an event with the new primary key "
            "cannot replace or delete a row with the old one"
        )
        if not self._accepts_loss:
            raise SchemaDiffersError(problem, hint=_HINT)
        _log.warning("%s", problem)


def columns_by_topic(*, topics: pa.ChunkedArray, keys: pa.ChunkedArray, identities: pa.ChunkedArray) -> ColumnsByTopic:
    """Summarize the keys that are JSON objects. An unreadable one is its own identity, and is left out."""
    is_json = pc.and_(pc.starts_with(keys, b"{"), pc.not_equal(keys, identities))
    found: ColumnsByTopic = {}
    for topic in pc.unique(topics.filter(is_json)).to_pylist():
        own = identities.filter(pc.and_(is_json, pc.equal(topics, topic)))
        found[topic] = set(map(column_names, own.to_pylist()))
    return found


def _stored_columns(topics: set[str], files: Sequence[StoredFile], rewrite: Rewrite) -> ColumnsByTopic:
    """Read only the first keys of each topic, because the merges that wrote the others have compared them."""
    names = rewrite.layout.names
    found: ColumnsByTopic = {}
    for file in files:
        for stored in _stored_keys(file, rewrite):
            rows = pa.table(
                {"topic": stored[names.topic].cast(pa.string()), "key": stored[names.key].cast(pa.binary())}
            )
            rows = rows.filter(pc.field("topic").isin(list(topics - found.keys())))
            identities = rewrite.layout.keys.of(rows["key"])
            found |= columns_by_topic(topics=rows["topic"], keys=rows["key"], identities=identities)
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
