"""Detects that the keys of an upsert were written with several versions of their schema.

An upsert compares the bytes of keys, and those begin with the schema id. So a record with a new id would neither
replace nor delete the row of its key.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.model.errors import DecodeError
from exactlog.core.schemas.framing import ID_BYTES
from exactlog.pipeline.export.column_names import DECODED_KEY
from exactlog.pipeline.export.delta_files import Rewrite
from exactlog.pipeline.export.delta_log import StoredFile
from exactlog.pipeline.export.files import LogNames
from exactlog.pipeline.export.key_search import open_parquet
from exactlog.pipeline.export.target import SchemaDiffersError
from exactlog.schemas.values.lookup import SchemaLookup
from exactlog.schemas.values.resolver import Resolver, WriterName

_log = logging.getLogger("exactlog.pipeline")

_HINT: Final = (
    "Export without --upsert and with --key-schema registry into a new table, and select the latest row of each "
    f"{DECODED_KEY}. If no key occurs with both ids, continue with --allow-loss or fail_on_data_loss=False."
)


class KeyVersions:
    """Checks the merges into one table. With `accepts_loss`, it logs a warning instead of raising an error."""

    def __init__(self, open_lookup: Callable[[], SchemaLookup], *, accepts_loss: bool) -> None:
        self._open_lookup = open_lookup
        self._accepts_loss = accepts_loss
        self._checked: dict[str, set[int]] = {}  # The ids in the keys of each topic, including the table's keys.

    def check(self, new: pa.Table, files: Sequence[StoredFile], rewrite: Rewrite) -> None:
        """Raise `SchemaDiffersError` if the new records and the table's files have two versions of a topic's keys.

        It reads the table's keys once for each topic whose keys have a schema.
        """
        for topic, ids in _ids_by_topic(new, rewrite.layout.names).items():
            if ids <= self._checked.get(topic, set()):
                continue
            lookup = self._open_lookup()
            has_subject = bool(lookup.ids_of(f"{topic}-key"))
            if not has_subject and DECODED_KEY not in new.column_names:
                continue  # A binary number also starts with a zero byte.
            ids.update(self._checked.get(topic) or _stored_ids(topic, files, rewrite))
            if versions := _versions(lookup, ids, has_subject=has_subject):
                problem = (
                    f"the keys of topic {topic} have the schema ids {versions[0]} and {versions[1]}, and an upsert "
                    "compares their bytes, so a record with one id would not replace or delete a row with the other"
                )
                if not self._accepts_loss:
                    raise SchemaDiffersError(problem, hint=_HINT)
                _log.warning("%s", problem)
            self._checked[topic] = ids


def _versions(lookup: SchemaLookup, ids: Collection[int], *, has_subject: bool) -> list[int] | None:
    """Return ids that are versions of one schema. Without a subject, records with different names are other keys."""
    resolver, families = Resolver(lookup.find), defaultdict(list)
    for each in sorted(ids):
        with suppress(DecodeError):  # The key is corrupt, because the registry has no such schema.
            written = resolver.writer(WriterName(each)).type
            families[None if has_subject else getattr(written, "names", None)].append(each)
    return next((family for family in families.values() if len(family) > 1), None)


def _stored_ids(topic: str, files: Sequence[StoredFile], rewrite: Rewrite) -> Iterator[int]:
    names = rewrite.layout.names
    for file in files:
        with open_parquet(rewrite.layout.root.child(file.path)) as parquet:
            columns = [name for name in (names.topic, names.key) if name in parquet.schema_arrow.names]
            for batch in parquet.iter_batches(columns=columns):
                yield from _ids_by_topic(rewrite.with_partition_values(pa.table(batch), file), names).get(topic, ())


def _ids_by_topic(rows: pa.Table, names: LogNames) -> dict[str, set[int]]:
    keys = rows[names.key].cast(pa.binary())
    prefixes = pa.table({"topic": rows[names.topic].cast(pa.string()), "prefix": pc.binary_slice(keys, 0, ID_BYTES)})
    prefixes = prefixes.filter(pc.and_(pc.starts_with(keys, b"\0"), pc.greater_equal(pc.binary_length(keys), ID_BYTES)))
    found: dict[str, set[int]] = {}
    for row in prefixes.group_by(["topic", "prefix"]).aggregate([]).to_pylist():
        found.setdefault(row["topic"], set()).add(int.from_bytes(row["prefix"]))
    return found
