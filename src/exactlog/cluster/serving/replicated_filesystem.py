"""The file system of a leader's broker. Reads are checked, and every change becomes part of a replicated entry.

The storage layer therefore runs unchanged, and checkpoints, retention and topic changes reach followers like records.

A change is queued until something depends on it: a sync, a group commit, or a read of its path. So, as in POSIX, a
change that was not synced can be lost in a failover, and a synced one cannot. Temporary files and partitions that are
being created exist only in memory, and are replicated whole when they get their final name. Many new partitions thus
share one entry, which needs no rename. A `.partial` file is too large for one entry, so it is replicated as it grows.
"""

import errno
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from msgspec.structs import replace

from exactlog.cluster.disk.checked_filesystem import CheckedFilesystem, os_error
from exactlog.cluster.disk.names import is_directory, is_leftover
from exactlog.core.cluster.manifest import is_append, rewritten_crcs, size_after, top_name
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
from exactlog.core.deltalog.log_path import CREATING_DIRECTORY
from exactlog.core.model.errors import InvariantError
from exactlog.storage.fs.atomic_write import remove_tree
from exactlog.storage.fs.cached_reads import read_if_cached
from exactlog.storage.fs.filesystem import Buffer, File, MemoryFile, MemoryFilesystem

_QUEUED_CHANGES_MAX: Final = 1000
_QUEUED_BYTES_MAX: Final = 1024 * 1024


class ReplicatedFilesystem:
    """A thread-safe `Filesystem` for one data directory.

    An operation that would fail is rejected before it is queued, because a committed entry must apply on every member.

    Args:
        applied: the files as the committed entries left them.
        commit: replicates and applies one entry, or raises `DeposedError`.
    """

    def __init__(self, applied: CheckedFilesystem, commit: Callable[[Sequence[Change]], None]) -> None:
        self._applied = applied
        self._root = applied.root
        self._commit = commit
        self._lock = applied.runtime.reentrant_lock()
        self._queued: list[Change] = []
        self._queued_bytes = 0
        self._queued_sizes: dict[str, int | None] = {}
        """The size that each path will have, or None if it is removed.

        It is cleared only after the changes are applied, so readers can check it without the lock.
        """
        self._temporaries: dict[str, MemoryFile] = {}
        self._staging = f"{self._root}/{CREATING_DIRECTORY}/"
        self._staged = MemoryFilesystem()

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
                self._queued, self._queued_bytes, self._queued_sizes = [], 0, {}

    def sync_all(self) -> None:
        """Make all changes durable."""
        if self._queued_sizes:
            self.commit()

    def refresh(self, path: str) -> None:
        """Apply the queued changes if one of them concerns `path`."""
        if path in self._queued_sizes:
            self.commit()

    def change_file(self, path: str, change: Write | Truncate) -> None:
        """Queue a change to an open file. As in POSIX, it has no visible effect if the file has been removed."""
        with self._lock:
            size = self._future_size(path)
            if size is None:
                return
            if not is_append(size, change):  # a member whose bytes are damaged could not compute these itself
                change = replace(change, crcs=rewritten_crcs(size, change, self.open_applied(path).read_at))
            self._queue(path, change, size_after(size, change))
            self._commit_if_full()

    def _future_size(self, path: str) -> int | None:
        if path in self._queued_sizes:
            return self._queued_sizes[path]
        if self._applied.is_directory(path):
            return 0
        return self._applied.file_size(path) if self._applied.exists(path) else None

    def _queue(self, path: str, change: Change, size: int | None) -> None:
        self._queued.append(change)
        self._queued_sizes[path] = size
        self._queued_bytes += len(change.content) if isinstance(change, Write | Put) else 0

    def _commit_if_full(self) -> None:
        if len(self._queued) >= _QUEUED_CHANGES_MAX or self._queued_bytes >= _QUEUED_BYTES_MAX:
            self.commit()

    def _require_parent(self, path: str) -> None:
        if not self.exists(path.rpartition("/")[0]):
            raise os_error(errno.ENOENT, path)

    def _is_staged(self, path: str) -> bool:
        """Return whether a path is part of a new partition. One that an older release left unfinished is not."""
        staging = self._staging
        return path.startswith(staging) and not self._applied.exists(staging + top_name(path[len(staging) :]))

    def _staged_changes(self, source: str, target: str) -> Iterator[tuple[str, Change, int]]:
        if not is_directory(self._staged, source):
            content = self._staged.read_file(source)
            yield target, Put(self.relative(target), content), len(content)
            return
        yield target, MakeDirectory(self.relative(target)), 0
        for name in sorted(self._staged.list_names(source)):
            yield from self._staged_changes(f"{source}/{name}", f"{target}/{name}")

    def open_applied(self, path: str) -> File:
        """Open the applied state of a file for reading."""
        self.refresh(path)
        return self._applied.open(path)

    # --- the `Filesystem` interface ---

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> File:
        if self._is_staged(path):
            return self._staged.open(path, create=create, exclusive=exclusive, read_only=read_only)
        if not create:
            return self._temporaries.get(path) or _ReplicatedFile(self, path, self.open_applied(path))
        if is_leftover(path):
            self._require_parent(path)
            if exclusive and path in self._temporaries:
                raise os_error(errno.EEXIST, path)
            return self._temporaries.setdefault(path, MemoryFile(bytearray()))
        with self._lock:
            if self._future_size(path) is None:
                self._require_parent(path)
                self._queue(path, Create(self.relative(path)), 0)
            elif exclusive:
                raise os_error(errno.EEXIST, path)
        return _ReplicatedFile(self, path, None)

    def read_file(self, path: str) -> bytes:
        file = self.open(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        if self._is_staged(path):
            return self._staged.exists(path)
        self.refresh(path)
        return path in self._temporaries or self._applied.exists(path)

    def file_size(self, path: str) -> int:
        if self._is_staged(path):
            return self._staged.file_size(path)
        self.refresh(path)
        temporary = self._temporaries.get(path)
        return self._applied.file_size(path) if temporary is None else temporary.size()

    def list_names(self, directory: str) -> list[str]:
        if self._is_staged(directory):
            return self._staged.list_names(directory)
        self.sync_all()
        return self._applied.list_names(directory)

    def make_directories(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.make_directories(path)
        elif not self.exists(path):
            self.commit([MakeDirectory(self.relative(path))])

    def remove(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.remove(path)
        elif self._temporaries.pop(path, None) is None:
            with self._lock:
                self.refresh(path)
                self._applied.file_size(path)  # raises unless it is a file
                self._queue(path, Remove(self.relative(path)), None)
                self._commit_if_full()

    def remove_directory(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.remove_directory(path)
            return
        with self._lock:
            if self.list_names(path):
                raise os_error(errno.ENOTEMPTY, path)
            self.commit([RemoveDirectory(self.relative(path))])

    def rename(self, source: str, target: str) -> None:
        if self._is_staged(target):
            self._staged.rename(source, target)
            return
        with self._lock:
            self._require_parent(target)
            if source in self._temporaries:
                self.commit([Put(self.relative(target), self.read_file(source))])
                del self._temporaries[source]
            elif self._is_staged(source):
                self._publish_staged(source, target)
            else:
                self.commit()
                if not self._applied.exists(source):
                    raise os_error(errno.ENOENT, source)
                if self._applied.is_directory(source) and self._applied.exists(target):
                    raise os_error(errno.ENOTEMPTY, target)
                self.commit([Rename(self.relative(source), self.relative(target))])

    def _publish_staged(self, source: str, target: str) -> None:
        if self.exists(target):
            raise os_error(errno.ENOTEMPTY, target)
        for path, change, size in list(self._staged_changes(source, target)):
            self._queue(path, change, size)
        remove_tree(self._staged, source)
        self._commit_if_full()  # only now, so that one entry has the whole partition

    def link(self, source: str, target: str) -> None:
        """Publish a copy of `source`. The storage layer links only files that it never changes again."""
        if self._is_staged(target):
            self._staged.link(source, target)
            return
        with self._lock:
            self._require_parent(target)
            if self._future_size(target) is not None:
                raise os_error(errno.EEXIST, target)
            self.commit([Put(self.relative(target), self.read_file(source))])

    def sync_directory(self, path: str) -> None:
        if not self.exists(path):
            raise os_error(errno.ENOENT, path)
        if not self._is_staged(path):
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

    def read_cached(self, size: int, position: int) -> bytes | None:
        return read_if_cached(self._applied(), size, position)

    def size(self) -> int:
        return self._applied().size()

    def sync_data(self) -> None:
        self._filesystem.refresh(self._path)

    def sync(self) -> None:
        self._filesystem.refresh(self._path)

    def _applied(self) -> File:
        if self._file is None:
            self._file = self._filesystem.open_applied(self._path)
        self._filesystem.refresh(self._path)
        return self._file
