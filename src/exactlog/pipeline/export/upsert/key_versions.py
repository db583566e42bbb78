"""Detects that the keys of an upsert were written with several versions of their schema, or with both framings.

An upsert compares the bytes of keys. A prefix with a new id always changes those bytes, and a new schema in a header
can change them. Such a record would neither replace nor delete the row of its key. The prefixed keys of change events
are compared by value, so `key_columns` checks their schemas instead.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.model.errors import DecodeError
from exactlog.core.schemas.framing import GUID_BYTES, ID_BYTES, SchemaKey, read_schema_key
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.columns.names import DECODED_KEY
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.export.table.files import StoredFile
from exactlog.pipeline.export.table.key_search import open_parquet
from exactlog.pipeline.export.table.rewrite import Rewrite, Rewrites
from exactlog.pipeline.export.table.target import SchemaDiffersError
from exactlog.pipeline.typed.registry.decoder import id_headers
from exactlog.schemas.values.lookup import SchemaLookup
from exactlog.schemas.values.resolver import Resolver, WriterName

_log = logging.getLogger("exactlog.pipeline")

_COLUMNS: Final = ("topic", "key", "headers")
_HINT: Final = (
    "Export without --upsert and with --key-schema registry into a new table, and select the latest row of each "
    f"{DECODED_KEY}. If no key occurs in two encodings, {how_to_accept(SchemaDiffersError.code)}."
)


class KeyVersion(NamedTuple):
    """The schema that a key names, and where it does so."""

    key: SchemaKey
    is_in_header: bool

    def __str__(self) -> str:
        return f"{self.key} (in a header)" if self.is_in_header else str(self.key)


class KeyVersions:
    """Checks the merges into one table. With `accepts_loss`, it logs a warning instead of raising an error."""

    def __init__(self, open_lookup: Callable[[], SchemaLookup], *, accepts_loss: bool) -> None:
        self._open_lookup = open_lookup
        self._accepts_loss = accepts_loss
        self._checked: dict[str, set[KeyVersion]] = {}  # By topic, including the versions of the table's keys.

    def check(self, new: Mapping[str, set[KeyVersion]], files: Sequence[StoredFile], rewrites: Rewrites) -> None:
        """Raise `SchemaDiffersError` if the new records and the table's files have two versions of a topic's keys.

        It reads the table's keys and headers once for each topic whose keys have a schema.
        """
        is_by_value = rewrites.layout.keys.is_by_value
        is_decoded = DECODED_KEY in rewrites.columns.written_type.names
        for topic, versions in new.items():
            if versions <= self._checked.get(topic, set()):
                continue
            lookup = self._open_lookup()
            has_subject = bool(lookup.ids_of(f"{topic}-key"))
            if not (has_subject or is_decoded or any(each.is_in_header for each in versions)):
                continue  # A binary number also starts with a zero byte.
            if topic in self._checked:
                versions.update(self._checked[topic])
            else:
                versions.update(*rewrites.run(partial(_stored_versions, topic), files))
            if conflict := _conflict(lookup, versions, has_subject=has_subject, is_by_value=is_by_value):
                problem = (
                    f"the keys of topic {topic} have the schema ids {conflict[0]} and {conflict[1]}, and an upsert "
                    "compares their bytes, so a record with one id may not replace or delete a row with the other"
                )
                if not self._accepts_loss:
                    raise SchemaDiffersError(problem, hint=_HINT)
                _log.warning("%s", problem)
            self._checked[topic] = versions


def _conflict(
    lookup: SchemaLookup, versions: Collection[KeyVersion], *, has_subject: bool, is_by_value: bool
) -> list[KeyVersion] | None:
    """Return versions that can encode one key differently. Without a subject, other record names mean other keys."""
    resolver = Resolver(lookup.find)
    families: dict[object, dict[object, KeyVersion]] = defaultdict(dict)
    for each in sorted(versions, key=str):
        with suppress(DecodeError):  # The key is corrupt, because the registry has no such schema.
            written = resolver.writer(WriterName(each.key)).type
            # A header is not part of the key, so an id and a GUID of one schema give the same bytes.
            encoding: object = lookup.find(each.key) if each.is_in_header else each.key
            if is_by_value and not each.is_in_header:
                encoding = None
            families[None if has_subject else getattr(written, "names", None)][encoding] = each
    return next((list(family.values()) for family in families.values() if len(family) > 1), None)


def _stored_versions(topic: str, file: StoredFile, rewrite: Rewrite) -> set[KeyVersion]:
    found: set[KeyVersion] = set()
    with open_parquet(rewrite.layout.root.child(file.path)) as parquet:
        columns = [name for name in map(rewrite.columns.name_of, _COLUMNS) if name in parquet.schema_arrow.names]
        for batch in parquet.iter_batches(columns=columns):
            rows = rewrite.with_partition_values(pa.table(batch), file)
            found.update(versions_by_topic(rows, rewrite.columns).get(topic, ()))
    return found


def versions_by_topic(rows: pa.Table, columns: ExportColumns) -> dict[str, set[KeyVersion]]:
    topics, keys, headers = (rows[columns.name_of(name)] for name in _COLUMNS)
    keys, headers = keys.cast(pa.binary()), id_headers(headers, is_key=True).cast(pa.binary())
    frames = pc.coalesce(pc.binary_slice(headers, 0, GUID_BYTES), pc.binary_slice(keys, 0, ID_BYTES))
    named = pa.table({"topic": topics.cast(pa.string()), "frame": frames, "is_in_header": headers.is_valid()})
    named = named.filter(pc.and_(keys.is_valid(), pc.or_(headers.is_valid(), pc.starts_with(keys, b"\0"))))
    found: dict[str, set[KeyVersion]] = {}
    for row in named.group_by(named.column_names).aggregate([]).to_pylist():
        if schema := read_schema_key(row["frame"]):
            found.setdefault(row["topic"], set()).add(KeyVersion(schema[0], row["is_in_header"]))
    return found
