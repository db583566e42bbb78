"""The file system of a leader's broker. Reads go to the disk, and every change becomes part of a replicated entry.

The storage layer therefore runs unchanged, and checkpoints, retention and topic changes reach followers like records.

A change is queued until something depends on it: a sync, a group commit, or a read of its path. So, as in POSIX, a
change that was not synced can be lost in a failover, and a synced one cannot. Temporary files exist only in memory, and
are replicated whole when they get their final name.
"""

import errno
import os
import threading
from collections.abc import Callable, Sequence
from typing import Final

from exactlog.cluster.disk.replica import is_directory
from exactlog.core.cluster.replication_log_format import (
    Change,
    Create,
    MakeDirectory,
    Put,
    Remove,
    RemoveDirectory,
    Rename,
    Truncate,
    Write,
)
from exactlog.core.deltalog.log_path import is_temporary_name
from exactlog.core.model.errors import InvariantError
from exactlog.storage.fs.filesystem import Buffer, File, Filesystem, MemoryFile

_QUEUED_CHANGES_MAX: Final = 1000
_QUEUED_BYTES_MAX: Final = 1024 * 1024


class ReplicatedFilesystem:
    """A thread-safe `Filesystem` for one data directory.

    An operation that would fail is rejected before it is queued, because a committed entry must apply on every member.

    Args:
        disk: the file system that committed entries are applied to.
        commit: replicates and applies one entry, or raises `DeposedError`.
    """

    def __init__(self, disk: Filesystem, root: str, commit: Callable[[Sequence[Change]], None]) -> None:
        self._disk = disk
        self._root = root
        self._commit = commit
        self._lock = threading.RLock()
        self._queued: list[Change] = []
        self._queued_bytes = 0
        self._queued_paths: set[str] = set()
        """Cleared only after the changes are applied, so readers can check it without the lock."""
        self._temporaries: dict[str, MemoryFile] = {}

    def relative(self, path: str) -> str:
        """Return a path as entries name it."""
        if not path.startswith(f"{self._root}/"):
            raise InvariantError(f"{path} is outside the data directory {self._root}")
        return path[len(self._root) + 1 :]

    def commit(self, changes: Sequence[Change] = ()) -> None:
        """Commit the queued changes and `changes` as one entry."""
        with self._lock:
            if self._queued or changes:
                self._commit([*self._queued, *changes])
                self._queued, self._queued_bytes, self._queued_paths = [], 0, set()

    def sync_all(self) -> None:
        """Make all changes durable."""
        if self._queued_paths:
            self.commit()

    def refresh(self, path: str) -> None:
        """Apply the queued changes if one of them concerns `path`."""
        if path in self._queued_paths:
            self.commit()

    def change_file(self, path: str, change: Write | Truncate) -> None:
        """Queue a change to an open file. As in POSIX, it has no visible effect if the file has been removed."""
        with self._lock:
            if self._will_exist(path):
                self._queue(path, change)

    def _will_exist(self, path: str) -> bool:
        if path not in self._queued_paths:
            return self._disk.exists(path)
        relative = self.relative(path)
        return not isinstance(next(each for each in reversed(self._queued) if each.path == relative), Remove)

    def _queue(self, path: str, change: Change) -> None:
        self._queued.append(change)
        self._queued_paths.add(path)
        self._queued_bytes += len(change.content) if isinstance(change, Write) else 0
        if len(self._queued) >= _QUEUED_CHANGES_MAX or self._queued_bytes >= _QUEUED_BYTES_MAX:
            self.commit()

    def _require_parent(self, path: str) -> None:
        if not self._disk.exists(path.rpartition("/")[0]):
            raise _error(errno.ENOENT, path)

    def open_on_disk(self, path: str) -> File:
        """Open the applied state of a file for reading."""
        self.refresh(path)
        return self._disk.open(path, read_only=True)

    # --- the `Filesystem` interface ---

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> File:
        if not create:
            return self._temporaries.get(path) or _ReplicatedFile(self, path, self.open_on_disk(path))
        del read_only
        if is_temporary_name(path.rpartition("/")[2]):
            self._require_parent(path)
            if exclusive and path in self._temporaries:
                raise _error(errno.EEXIST, path)
            return self._temporaries.setdefault(path, MemoryFile(bytearray()))
        with self._lock:
            if not self._will_exist(path):
                self._require_parent(path)
                self._queue(path, Create(self.relative(path)))
            elif exclusive:
                raise _error(errno.EEXIST, path)
        return _ReplicatedFile(self, path, None)

    def read_file(self, path: str) -> bytes:
        file = self.open(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        self.refresh(path)
        return path in self._temporaries or self._disk.exists(path)

    def file_size(self, path: str) -> int:
        self.refresh(path)
        temporary = self._temporaries.get(path)
        return self._disk.file_size(path) if temporary is None else temporary.size()

    def list_names(self, directory: str) -> list[str]:
        self.sync_all()
        return self._disk.list_names(directory)

    def make_directories(self, path: str) -> None:
        if self._disk.exists(path):
            return
        self.commit([MakeDirectory(self.relative(path))])

    def remove(self, path: str) -> None:
        if self._temporaries.pop(path, None) is not None:
            return
        with self._lock:
            self.refresh(path)
            if is_directory(self._disk, path):
                raise _error(errno.EISDIR, path)
            self._queue(path, Remove(self.relative(path)))

    def remove_directory(self, path: str) -> None:
        with self._lock:
            if self.list_names(path):
                raise _error(errno.ENOTEMPTY, path)
            self.commit([RemoveDirectory(self.relative(path))])

    def rename(self, source: str, target: str) -> None:
        with self._lock:
            self._require_parent(target)
            if source in self._temporaries:
                self.commit([Put(self.relative(target), self.read_file(source))])
                del self._temporaries[source]
                return
            self.commit()
            if is_directory(self._disk, source) and self._disk.exists(target):
                raise _error(errno.ENOTEMPTY, target)
            self.commit([Rename(self.relative(source), self.relative(target))])

    def link(self, source: str, target: str) -> None:
        """Publish a copy of `source`. The storage layer links only files that it never changes again."""
        with self._lock:
            self._require_parent(target)
            if self._will_exist(target):
                raise _error(errno.EEXIST, target)
            self.commit([Put(self.relative(target), self.read_file(source))])

    def sync_directory(self, path: str) -> None:
        if not self._disk.exists(path):
            raise _error(errno.ENOENT, path)
        self.sync_all()

    def open_tree(self, path: str) -> "ReplicatedFilesystem":
        del path
        return self


class _ReplicatedFile:
    """An open file. A file that was just created is opened on the disk only when it is first read."""

    __slots__ = ("_file", "_filesystem", "_path")

    def __init__(self, filesystem: ReplicatedFilesystem, path: str, file: File | None) -> None:
        self._filesystem = filesystem
        self._path = path
        self._file = file

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        change = Write(self._filesystem.relative(self._path), position, b"".join(buffers))
        self._filesystem.change_file(self._path, change)

    def truncate(self, size: int) -> None:
        self._filesystem.change_file(self._path, Truncate(self._filesystem.relative(self._path), size))

    def read_at(self, size: int, position: int) -> bytes:
        return self._applied().read_at(size, position)

    def size(self) -> int:
        return self._applied().size()

    def sync_data(self) -> None:
        self._filesystem.refresh(self._path)

    def sync(self) -> None:
        self._filesystem.refresh(self._path)

    def _applied(self) -> File:
        if self._file is None:
            self._file = self._filesystem.open_on_disk(self._path)
        self._filesystem.refresh(self._path)
        return self._file


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)
