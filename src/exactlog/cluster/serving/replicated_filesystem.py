"""The file system of a leader's broker. Reads are checked, and every change becomes part of a replicated entry.

The storage layer therefore runs unchanged, and checkpoints, retention and topic changes reach followers like records.

A change is queued until something depends on it: a sync, a group commit, or a read of its bytes. So, as in POSIX, a
change that was not synced can be lost in a failover, and a synced one cannot. Temporary files and partitions that are
being created exist only in memory, and are replicated whole when they get their final name. Many new partitions thus
share one entry, which needs no rename. A `.partial` file is too large for one entry, so it is replicated as it grows.
"""

import errno
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from typing import Final

from msgspec.structs import replace

from exactlog.cluster.disk.checked_filesystem import CheckedFilesystem, os_error
from exactlog.cluster.disk.names import is_directory, is_leftover
from exactlog.cluster.serving.change_queue import ChangeQueue, QueuedChange
from exactlog.core.cluster.manifest import is_append, rewritten_crcs, size_after, top_name
from exactlog.core.cluster.manifest_format import DIRECTORY, REMOVED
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

_DEFERS_SYNCS: Final = ContextVar("defers_syncs", default=False)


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
        self._committing = applied.runtime.reentrant_lock()
        """Held while an entry is in flight. A thread that needs both locks takes this one first."""
        self._queuing = applied.runtime.reentrant_lock()
        """Held to check a change and queue it. Other threads thus fill the next entry while one is in flight."""
        self._queue = ChangeQueue()
        """A change leaves it only after it is applied. A reader must therefore check it before the applied files."""
        self._temporaries: dict[str, MemoryFile] = {}
        self._staging = f"{self._root}/{CREATING_DIRECTORY}/"
        self._staged = MemoryFilesystem()

    def relative(self, path: str) -> str:
        """Return a path as entries name it."""
        if not path.startswith(f"{self._root}/"):
            raise InvariantError(f"{path} is outside the data directory {self._root}")
        return path[len(self._root) + 1 :]

    def commit(self, changes: Sequence[Change] = ()) -> None:
        """Commit the queued changes and `changes` as one entry. No other thread may change the same paths."""
        with self._committing:
            with self._queuing:
                queued = [each.change for each in self._queue.changes]
            if queued or changes:
                self._commit([*queued, *changes])
            if queued:
                with self._queuing:
                    self._queue = ChangeQueue(self._queue.changes[len(queued) :])

    @property
    def is_synced(self) -> bool:
        """Whether all changes are durable."""
        return not self._queue.changes

    def sync_all(self) -> None:
        """Make all changes durable."""
        if not self.is_synced:
            self.commit()

    def sync_file(self, path: str) -> None:
        """Make a file's changes durable."""
        if not _DEFERS_SYNCS.get():
            self.refresh(path)

    def run_with_deferred_syncs[T](self, work: Callable[[], T]) -> T:
        """Call `work`, whose syncs then do not wait. The caller must call `sync_all` before it uses the result.

        A job syncs for two reasons. One is that a later change must not survive a crash without an earlier one. The
        queue ensures that, because each entry takes a prefix of it. The other is to report that its changes are
        durable, which the caller's sync makes true.
        """
        token = _DEFERS_SYNCS.set(True)
        try:
            return work()
        finally:
            _DEFERS_SYNCS.reset(token)

    def refresh(self, path: str) -> None:
        """Apply the queued changes if one of them concerns `path`."""
        if path in self._queue.sizes:  # Every read comes here, so the usual case avoids further calls.
            self._commit_if(lambda queue: path in queue.sizes)

    def _commit_if_full(self) -> None:
        self._commit_if(lambda queue: queue.is_full)

    def _commit_if(self, is_needed: Callable[[ChangeQueue], bool]) -> None:
        if is_needed(self._queue):
            with self._committing:
                if is_needed(self._queue):  # The entry that was in flight may have been enough.
                    self.commit()

    def change_file(self, path: str, change: Write | Truncate) -> None:
        """Queue a change to an open file. As in POSIX, it has no visible effect if the file has been removed."""
        if not self._try_append(path, change):
            with self._committing, self._queuing:
                if not self._try_append(path, change):
                    size = self._future_size(path)
                    # A member whose bytes are damaged could not compute these checksums itself.
                    crcs = rewritten_crcs(size, change, self.open_applied(path).read_at)
                    self._queue.add(path, replace(change, crcs=crcs), size_after(size, change))
        self._commit_if_full()

    def _try_append(self, path: str, change: Write | Truncate) -> bool:
        """Queue a change, or drop one that has no effect. Return False instead if it depends on the file's bytes."""
        with self._queuing:
            size = self._future_size(path)
            if size == REMOVED:
                return True
            if not is_append(size, change):
                return False
            if (new_size := size_after(size, change)) != size:
                self._queue.add(path, change, new_size)
            return True

    def _future_size(self, path: str) -> int:
        """Return the size of a path after the queued changes, or `DIRECTORY` or `REMOVED`."""
        size = self._queue.sizes.get(path)
        return self._applied.listed_size(path) if size is None else size

    def _require_file(self, path: str) -> int:
        """Return the size of a file after the queued changes, or raise `OSError` if there will be none."""
        size = self._future_size(path)
        if size < 0:
            raise os_error(errno.EISDIR if size == DIRECTORY else errno.ENOENT, path)
        return size

    def _put(self, path: str, content: bytes) -> None:
        self._require_parent(path)
        self._queue.add(path, Put(self.relative(path), content), len(content))

    def _require_parent(self, path: str) -> None:
        if not self.exists(path.rpartition("/")[0]):
            raise os_error(errno.ENOENT, path)

    def _is_staged(self, path: str) -> bool:
        """Return whether a path is part of a new partition. One that an older release left unfinished is not."""
        staging = self._staging
        return path.startswith(staging) and not self._applied.exists(staging + top_name(path[len(staging) :]))

    def _staged_changes(self, source: str, target: str) -> Iterator[QueuedChange]:
        if not is_directory(self._staged, source):
            content = self._staged.read_file(source)
            yield QueuedChange(target, Put(self.relative(target), content), len(content))
            return
        yield QueuedChange(target, MakeDirectory(self.relative(target)), DIRECTORY)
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
        with self._queuing:
            if self._future_size(path) == REMOVED:
                self._require_parent(path)
                self._queue.add(path, Create(self.relative(path)), 0)
            elif exclusive:
                raise os_error(errno.EEXIST, path)
        return _ReplicatedFile(self, path, None)

    def read_file(self, path: str) -> bytes:
        if self._is_staged(path):
            return self._staged.read_file(path)
        file = self._temporaries.get(path) or self.open_applied(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        if self._is_staged(path):
            return self._staged.exists(path)
        if (size := self._queue.sizes.get(path)) is not None:
            return size != REMOVED
        return path in self._temporaries or self._applied.exists(path)

    def file_size(self, path: str) -> int:
        if self._is_staged(path):
            return self._staged.file_size(path)
        temporary = self._temporaries.get(path)
        return self._require_file(path) if temporary is None else temporary.size()

    def list_names(self, directory: str) -> list[str]:
        if self._is_staged(directory):
            return self._staged.list_names(directory)
        self.refresh(directory)
        queued = self._queue.names.get(directory, {}).copy()
        applied = self._applied.list_names(directory)
        return sorted(name for name in {*applied, *queued} if queued.get(name) != REMOVED) if queued else applied

    def make_directories(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.make_directories(path)
        elif not self.exists(path):
            self.commit([MakeDirectory(self.relative(path))])

    def remove(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.remove(path)
        elif self._temporaries.pop(path, None) is None:
            with self._queuing:
                self._require_file(path)
                self._queue.add(path, Remove(self.relative(path)), REMOVED)
            self._commit_if_full()

    def remove_directory(self, path: str) -> None:
        if self._is_staged(path):
            self._staged.remove_directory(path)
            return
        with self._committing, self._queuing:
            if self.list_names(path):
                raise os_error(errno.ENOTEMPTY, path)
            self._queue.add(path, RemoveDirectory(self.relative(path)), REMOVED)

    def rename(self, source: str, target: str) -> None:
        if self._is_staged(target):
            self._staged.rename(source, target)
            return
        if source in self._temporaries:
            with self._queuing:
                self._put(target, self.read_file(source))
                del self._temporaries[source]
        elif self._is_staged(source):
            self._publish_staged(source, target)
        else:
            self._rename_applied(source, target)
        self._commit_if_full()

    def _rename_applied(self, source: str, target: str) -> None:
        """Rename in an entry of its own, because a member cannot repeat other changes across a rename."""
        with self._committing, self._queuing:
            self._require_parent(target)
            self.commit()
            if not self._applied.exists(source):
                raise os_error(errno.ENOENT, source)
            if self._applied.is_directory(source) and self._applied.exists(target):
                raise os_error(errno.ENOTEMPTY, target)
            self.commit([Rename(self.relative(source), self.relative(target))])

    def _publish_staged(self, source: str, target: str) -> None:
        with self._queuing:  # One entry must have the whole partition.
            self._require_parent(target)
            if self.exists(target):
                raise os_error(errno.ENOTEMPTY, target)
            for queued in list(self._staged_changes(source, target)):
                self._queue.add(*queued)
        remove_tree(self._staged, source)

    def link(self, source: str, target: str) -> None:
        """Publish a copy of `source`. The storage layer links only files that it never changes again."""
        if self._is_staged(target):
            self._staged.link(source, target)
            return
        content = self.read_file(source)
        with self._queuing:
            if self._future_size(target) != REMOVED:
                raise os_error(errno.EEXIST, target)
            self._put(target, content)
        self._commit_if_full()

    def sync_directory(self, path: str) -> None:
        if not self.exists(path):
            raise os_error(errno.ENOENT, path)
        if not self._is_staged(path) and not _DEFERS_SYNCS.get():
            self.sync_all()

    def open_tree(self, path: str) -> ReplicatedFilesystem:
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
        return self._applied().read_at(size, position) if size else b""

    def read_cached(self, size: int, position: int) -> bytes | None:
        return read_if_cached(self._applied(), size, position)

    def size(self) -> int:
        return self._applied().size()

    def sync_data(self) -> None:
        self._filesystem.sync_file(self._path)

    def sync(self) -> None:
        self._filesystem.sync_file(self._path)

    def _applied(self) -> File:
        if self._file is None:
            self._file = self._filesystem.open_applied(self._path)
        self._filesystem.refresh(self._path)
        return self._file
