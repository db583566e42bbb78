"""Remembers the ranks that the rows of an upsert table do not show, above all those of deleted keys.

    TARGET/_exactlog/marks/<id>.json       a manifest: the files of one set of marks
    TARGET/_exactlog/marks/<name>.parquet  ranks, sorted by key

A commit names its manifest in a transaction identifier, so marks and rows change atomically. Delta's OPTIMIZE and
VACUUM ignore directories that start with `_`. A mark is never wrong, only superseded, so files are added and merged but
not edited. docs/formats/export_state.md describes them.
"""

import secrets
import uuid
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from msgspec import Struct

from exactlog.core.model.errors import DamageError
from exactlog.pipeline.export.compaction import similar_sizes
from exactlog.pipeline.export.files import sync_files
from exactlog.pipeline.export.key_search import KeySearch, open_parquet
from exactlog.pipeline.export.target import make_directory
from exactlog.pipeline.export.upsert_order import RANKS, as_ranks, highest_ranks
from exactlog.pipeline.locations import Location

_FOLDER: Final = "_exactlog/marks"
_FORMAT_VERSION: Final = 2
_ROWS_PER_GROUP: Final = 16_384
_MERGED_BYTES_MAX: Final = 8 * 1024 * 1024


class _File(Struct, frozen=True):
    name: str
    size_bytes: int


class _Manifest(Struct, frozen=True):
    v: int
    files: tuple[_File, ...]


class Marks:
    """The marks of one table. A set of marks is named by its manifest's id, and 0 is the empty set."""

    def __init__(self, table: Location) -> None:
        self._table = table
        self._folder = table.child(_FOLDER)
        self._search = KeySearch(self._folder, "key")

    def find(self, manifest_id: int, keys: pa.Array) -> list[pa.Table]:
        """Return the marks of some keys, which are distinct and sorted. Raises `DamageError` or `StorageError`."""
        names = [file.name for file in self._files(manifest_id)]
        return [as_ranks(rows) for rows in self._search.find(names, keys, RANKS.names).values()]

    def add(self, manifest_id: int, ranks: pa.Table) -> int:
        """Write a set that also has these ranks, and return its id. The old set remains readable."""
        if not ranks.num_rows:
            return manifest_id
        if self._table.is_local:
            make_directory(Path(self._folder.path))
        files = [*self._files(manifest_id), self._write(ranks)]
        for similar in similar_sizes([file for file in files if file.size_bytes < _MERGED_BYTES_MAX]):
            merged = self._write(highest_ranks(pa.concat_tables(map(self._read, similar))))
            files = [*(file for file in files if file not in similar), merged]
        return self._write_manifest(files)

    def without(self, manifest_id: int, topics: Collection[str]) -> int:
        """Write a set that lacks the marks of some topics, and return its id. The old set remains readable."""
        if not manifest_id or not topics:
            return manifest_id
        is_kept = ~pc.field("topic").isin(list(topics))
        kept = (self._read(file).filter(is_kept) for file in self._files(manifest_id))
        return self._write_manifest([self._write(ranks) for ranks in kept if ranks.num_rows])

    def vacuum(self, manifest_id: int, *, before_s: float) -> None:
        """Delete the files that neither the current set needs, nor any set that was current since a time."""
        old = [each for each in self._folder.list_files() if each.mtime_ns < before_s * 1e9]
        manifests = sorted((each for each in old if each.extension == "json"), key=lambda each: each.mtime_ns)
        kept_ids = {manifest_id, *(int(each.base_name.removesuffix(".json")) for each in manifests[-1:])}
        kept = {f"{each}.json" for each in kept_ids} | {file.name for each in kept_ids for file in self._files(each)}
        for each in old:
            if each.base_name not in kept:
                self._folder.child(each.base_name).delete()

    def _files(self, manifest_id: int) -> Sequence[_File]:
        if not manifest_id:
            return ()
        location = self._folder.child(f"{manifest_id}.json")
        content = location.read()
        try:
            manifest = None if content is None else msgspec.json.decode(content, type=_Manifest)
        except msgspec.MsgspecError:
            manifest = None
        if manifest is None or not 1 <= manifest.v <= _FORMAT_VERSION:
            raise DamageError(
                f"the list of the table's deleted keys, {location}, is missing, corrupt or of a newer format",
                hint="Copy a table together with its directory _exactlog, or export into a new table.",
            )
        return manifest.files

    def _write_manifest(self, files: Sequence[_File]) -> int:
        new_id = 1 + secrets.randbelow(2**53)
        self._put(f"{new_id}.json", msgspec.json.encode(_Manifest(_FORMAT_VERSION, tuple(files))))
        return new_id

    def _read(self, file: _File) -> pa.Table:
        with open_parquet(self._folder.child(file.name)) as parquet:
            return as_ranks(parquet.read())

    def _write(self, ranks: pa.Table) -> _File:
        content = pa.BufferOutputStream()
        pq.write_table(ranks.sort_by("key"), content, row_group_size=_ROWS_PER_GROUP, compression="zstd")
        file = _File(f"{uuid.uuid4().hex}.parquet", content.tell())
        self._put(file.name, content.getvalue())
        return file

    def _put(self, name: str, content: "bytes | pa.Buffer") -> None:
        location = self._folder.child(name)
        with location.errors("write"):
            with location.filesystem().open_output_stream(location.path) as stream:
                stream.write(content)
            sync_files(self._table, [f"{_FOLDER}/{name}"])
