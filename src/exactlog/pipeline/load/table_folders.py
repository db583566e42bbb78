"""Keeps a load from taking the files of a table for a folder of data.

The directory of a Delta, Iceberg or Hudi table also holds replaced and uncommitted rows, and that of a Spark stream
holds the files of failed attempts. Only a log at the table's root says which files count. A user can name the files
without that root, so the directories above each file are checked too.
"""

import hashlib
import json
import logging
import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from pyarrow.fs import FileInfo

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.bucket_responses import is_denial
from exactlog.pipeline.locations import Location, StorageError

_log = logging.getLogger("exactlog.pipeline")

_TABLE_LOGS: Final = {"_delta_log": "Delta", ".hoodie": "Hudi"}
_HUDI_PARTITION: Final = ".hoodie_partition_metadata"
_STREAM_LOG: Final = "_spark_metadata"
_CHECKPOINT_ENTRIES: Final = ("metadata", "offsets")
_BATCH: Final = re.compile(r"([0-9]+)(\.compact)?")
_READ_BYTES: Final = 8 * 1024 * 1024
_COPY_HINT: Final = f"To load all its files, copy them to a directory without {_STREAM_LOG}, and load that."


class _StreamLog(Struct, frozen=True):
    """The sizes of the files that a stream has committed, by base name, and the time of its log's oldest trace."""

    sizes: dict[str, int]
    start_ms: int


class TableFolders:
    """The state of one search for files. It inspects each directory once, and its methods raise `InputError`."""

    def __init__(self) -> None:
        self._names: dict[Location, Collection[str]] = {}
        self._reject_table = cache(self._reject_table_at)
        self._stream_above = cache(self._find_stream)
        self._real_folder = cache(_resolved)

    def note_listing(self, folder: Location, names: Collection[str]) -> None:
        """Keep the names of a directory's entries, which save later requests."""
        self._names[folder] = names

    def reject_table(self, folder: Location) -> None:
        """Reject a listed directory that is a table."""
        names = self._names[folder]
        if any(name.startswith(_HUDI_PARTITION) for name in names):
            raise _table_error(folder, "Hudi")
        self._reject_table(folder, "data" in names)

    def is_stream_checkpoint(self, folder: Location) -> bool:
        """Return whether a listed directory is a checkpoint, and its listed parent is a stream's output."""
        is_in_stream = _STREAM_LOG in self._names.get(_parent(folder), ())
        return is_in_stream and all(name in self._names[folder] for name in _CHECKPOINT_ENTRIES)

    def data_files(self, files: Sequence[Location]) -> list[Location]:
        """Return the files without those that a stream has not committed."""
        by_stream = defaultdict(list)
        for file in files:
            folder = self._real_folder(_parent(file))
            if file.name.endswith(".parquet"):  # These tables have no other files that a load can read.
                for above, child in _folders_above(folder):
                    self._reject_table(above, child == "data")
            by_stream[self._stream_above(folder)].append(file)
        plain = by_stream.pop(None, [])
        return plain + [file for root, found in by_stream.items() if root for file in _committed(root, found)]

    def _reject_table_at(self, folder: Location, may_be_iceberg: bool) -> None:  # noqa: FBT001  part of the cache's key
        for name, kind in _TABLE_LOGS.items():
            if self._has_folder(folder, name):
                raise _table_error(folder, kind)
        if may_be_iceberg and any(each.path.endswith(".metadata.json") for each in self._entries(folder, "metadata")):
            raise _table_error(folder, "Iceberg")

    def _find_stream(self, folder: Location) -> Location | None:
        """Return the root of the stream's output that has this directory as itself or as a partition."""
        if self._has_folder(folder, _STREAM_LOG):
            return folder
        return self._stream_above(_parent(folder)) if "=" in folder.name and "/" in folder.path else None

    def _has_folder(self, folder: Location, name: str) -> bool:
        if folder in self._names:
            return name in self._names[folder]
        if folder.is_local:
            return os.path.isdir(folder.child(name).path)  # noqa: PTH112  Path's can raise
        return bool(self._entries(folder, name))

    def _entries(self, folder: Location, name: str) -> list[FileInfo]:
        """List a subdirectory that is usually missing. The listing of `folder` itself could be huge."""
        if (folder in self._names or folder.is_local) and not self._has_folder(folder, name):
            return []
        child = folder.child(name)
        try:
            return [] if child.is_local and not Path(child.path).is_dir() else child.list_entries()
        except StorageError as error:
            if is_denial(error):  # A login may have rights only to the files that it loads.
                return []
            raise


def _parent(location: Location) -> Location:
    return replace(location, path=posixpath.dirname(location.path))


def _resolved(folder: Location) -> Location:
    return replace(folder, path=str(Path(folder.path).resolve())) if folder.is_local else folder


def _folders_above(folder: Location) -> Iterator[tuple[Location, str]]:
    """Yield a directory and its ancestors, each with the name of the one before."""
    yield folder, ""
    while (parent := _parent(folder)).path not in {"", folder.path}:
        yield parent, folder.name
        folder = parent


def _table_error(folder: Location, kind: str) -> InputError:
    return InputError(
        f"{folder} holds a table in the {kind} format, whose files may include replaced and deleted rows",
        hint=f"Read the table with Spark's format {kind.lower()!r}, and write its rows with write_exactly_once.",
    )


def _committed(root: Location, files: Sequence[Location]) -> list[Location]:
    """Select the files that a stream's log lists. The others must be its failed attempts, not rows that it forgot."""
    log = _read_log(root)
    kept = [file for file in files if file.name in log.sizes]
    if not kept:
        raise InputError(
            f"{root} is the output of a Spark stream, whose {_STREAM_LOG} lists none of these files",
            hint=f"If the stream has yet to commit them, load them later. {_COPY_HINT}",
        )
    for file in files:
        if file.name in log.sizes:
            continue
        # A failed attempt is newer than the log, unless it was at the first batch. Then only a repeat can prove it.
        info = file.info()
        is_older = (info.mtime_ns or 0) // 1_000_000 < log.start_ms
        if is_older and _digest(file) not in (_digest(each) for each in kept if log.sizes[each.name] == info.size):
            raise InputError(
                f"{file} is older than its Spark stream's {_STREAM_LOG}, which omits it and may have been reset",
                hint=f"{_COPY_HINT} If only a failed first batch has left such files, delete them instead.",
            )
        _log.warning("left out %s, because its Spark stream has not committed it", file)
    return kept


def _digest(file: Location) -> bytes:
    with file.errors("read", is_one_call=False), file.open() as stream:
        digest = hashlib.sha256()
        while chunk := stream.read(_READ_BYTES):
            digest.update(chunk)
        return digest.digest()


def _read_log(root: Location) -> _StreamLog:
    """Read the batches from the newest back to 0, or to a compacted one, which repeats all before it."""
    folder = root.child(_STREAM_LOG)
    batches = {int(found[1]): each for each in folder.list_entries() if (found := _BATCH.fullmatch(each.base_name))}
    sizes = {}
    times_ms = [each.mtime_ns // 1_000_000 for each in batches.values() if each.mtime_ns is not None]
    for number in range(max(batches, default=-1), -1, -1):
        content = folder.child(batches[number].base_name).read() if number in batches else None
        if content is None:
            raise InputError(f"{folder} lacks batch {number} of its Spark stream, so it was reset", hint=_COPY_HINT)
        try:
            for entry in map(json.loads, content.splitlines()[1:]):
                sizes[posixpath.basename(entry["path"])] = int(entry["size"])
                times_ms.append(int(entry["modificationTime"]))
        except (KeyError, TypeError, ValueError) as error:
            raise InputError(f"batch {number} in {folder} is malformed: {error!r}", hint=_COPY_HINT) from error
        if batches[number].base_name.endswith(".compact"):
            break
    return _StreamLog(sizes, min(times_ms, default=0))
