"""Presents one cut of a backup as a read-only data directory, so that the table reader needs no restore."""

import errno
import os
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Sequence
from functools import lru_cache
from itertools import accumulate
from typing import Final, NoReturn

from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import CommitRun, Extent, Manifest, StoredPartition
from exactlog.core.backup.planning import EXTENT_BYTES_MAX
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, CommitName, parse_delta_log_name, print_commit_name
from exactlog.core.model.ids import DeltaVersion
from exactlog.storage.fs.filesystem import Buffer, File, ReadOnlyMemoryFile

_CACHED_BYTES_MAX: Final = 4 * EXTENT_BYTES_MAX
_CACHED_RUNS_MAX: Final = 4


class CutFilesystem:
    """A `Filesystem` with one directory for each partition below `root`. It is not thread-safe.

    An extent is always downloaded whole, because that is what its checksum covers. Reads raise as `BackupReader` does.

    Attributes:
        root: the backup's URL, so that errors name it.
        entries: the manifest's partitions by directory name.
    """

    def __init__(self, reader: BackupReader, manifest: Manifest) -> None:
        self.root = reader.store.url
        self.manifest = manifest
        self.entries = {entry.directory: entry for entry in manifest.partitions}
        self._reader = reader
        self._partitions: dict[str, StoredPartition] = {}
        self._extents: OrderedDict[Extent, bytes] = OrderedDict()
        self._cached_bytes = 0
        self._commits = lru_cache(_CACHED_RUNS_MAX)(reader.commits)

    def partition(self, name: str) -> StoredPartition:
        """Return the description of the partition with this directory name."""
        if name not in self._partitions:
            with self._reader.reading(self.manifest):
                self._partitions[name] = self._reader.partition(self.entries[name])
        return self._partitions[name]

    def read_extent(self, extent: Extent) -> bytes:
        """Return an extent's bytes, from the cache if possible."""
        if extent in self._extents:
            self._extents.move_to_end(extent)
            return self._extents[extent]
        with self._reader.reading(self.manifest):
            content = self._extents[extent] = self._reader.read(extent)
        self._cached_bytes += len(content)
        while self._cached_bytes > _CACHED_BYTES_MAX:
            self._cached_bytes -= len(self._extents.popitem(last=False)[1])
        return content

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> File:
        del create, exclusive, read_only  # every file rejects writes
        found = self._find(path)
        if found is None:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        if isinstance(found, tuple):
            return _StoredFile(self, found)
        with self._reader.reading(self.manifest):
            return ReadOnlyMemoryFile(bytearray(self._commits(found)[int(path.rpartition("/")[2].partition(".")[0])]))

    def read_file(self, path: str) -> bytes:
        file = self.open(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        directory, name = self._split(path)
        return directory in self.entries and (name in ("", DELTA_LOG_DIRECTORY) or self._find(path) is not None)

    def file_size(self, path: str) -> int:
        return self.open(path).size()

    def list_names(self, directory: str) -> list[str]:
        partition, folder = self._split(directory)
        if partition not in self.entries or folder not in ("", DELTA_LOG_DIRECTORY):
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), directory)
        stored = self.partition(partition)
        names = [name for parent, _, name in (each.rpartition("/") for each in stored.files) if parent == folder]
        if not folder:
            return [*names, DELTA_LOG_DIRECTORY]
        return names + [print_commit_name(DeltaVersion(version)) for run in stored.commits for version in run.versions]

    def _split(self, path: str) -> tuple[str, str]:
        directory, _, name = path.removeprefix(f"{self.root}/").partition("/")
        return directory, name

    def _find(self, path: str) -> tuple[Extent, ...] | CommitRun | None:
        directory, name = self._split(path)
        if directory not in self.entries:
            return None
        stored = self.partition(directory)
        commit = parse_delta_log_name(name.removeprefix(f"{DELTA_LOG_DIRECTORY}/"))
        if isinstance(commit, CommitName):
            return next((run for run in stored.commits if commit.version in run.versions), None)
        return stored.files.get(name)

    def _reject(self, *arguments: str, **named: str) -> NoReturn:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS), [*arguments, *named.values()][0])

    make_directories = remove = remove_directory = rename = link = sync_directory = open_tree = _reject


class _StoredFile:
    """A read-only `File` that consists of extents."""

    def __init__(self, filesystem: CutFilesystem, extents: Sequence[Extent]) -> None:
        self._filesystem = filesystem
        self._extents = extents
        self._starts = list(accumulate((extent.file_bytes for extent in extents), initial=0))

    def size(self) -> int:
        return self._starts[-1]

    def read_at(self, size: int, position: int) -> bytes:
        end, parts = min(position + size, self.size()), []
        while position < end:
            index = bisect_right(self._starts, position) - 1
            start = self._starts[index]
            parts.append(self._filesystem.read_extent(self._extents[index])[position - start : end - start])
            position += len(parts[-1])
        return b"".join(parts)

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        del buffers, position
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    def truncate(self, size: int) -> None:
        del size
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    def sync_data(self) -> None:
        """Do nothing, because nothing was written."""

    def sync(self) -> None:
        """Do nothing, because nothing was written."""
