"""Applies committed entries to a data directory. Leader, follower and startup all use this code.

Changes are not synced when they are applied, because their entry is durable. *Settling* syncs them later, and records
the last entry that it covered. A startup applies all entries after that one again.

Applying entries again is harmless, because each change sets bytes or names to a fixed value and the later changes are
repeated too. A rename is the exception: its effect depends on what the source holds. So the directory is settled just
before and just after each rename, and no other entry is ever repeated across one. Only creating and deleting partitions
renames anything.
"""

import threading
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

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
from exactlog.core.model.errors import InvariantError
from exactlog.storage.fault_points import ENTRY_BEFORE_PUBLISH
from exactlog.storage.fs.atomic_write import remove_tree, replace
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles

_OPEN_FILES_MAX: Final = 16
_SYNCED_ONE_BY_ONE_MAX: Final = 64  # above this, one sync of the whole file system is cheaper


class Applier:
    """Changes one data directory. After an `OSError`, the member must stop.

    Args:
        settled: the last entry whose changes are durable.
        redo_until: entries up to this one may have been applied before, so files that they change may be gone.
        store_settled: durably records a new value of `settled`.

    Attributes:
        applied: the last entry that has been applied.
        lock: held while an entry is applied. Hold it to see the directory between two entries.
    """

    def __init__(
        self, filesystem: Filesystem, root: str, *, settled: int, redo_until: int, store_settled: Callable[[int], None]
    ) -> None:
        self._filesystem = filesystem
        self._root = root
        self._tree = filesystem.open_tree(root)
        self._files = OpenFiles(filesystem, files_max=_OPEN_FILES_MAX)
        self._redo_until = redo_until
        self._store_settled = store_settled
        self.applied = self.settled = settled
        self.lock = threading.Lock()
        self._settling = threading.RLock()
        self._has_sync_failed = False
        self._dirty_lock = threading.Lock()
        """Keeps `applied` consistent with the two sets of unsynced paths."""
        self._dirty_files: set[str] = set()
        self._dirty_directories: set[str] = set()

    def apply(self, sequence: int, changes: Sequence[Change]) -> None:
        """Apply the next entry, which must be committed."""
        with self.lock:
            if sequence != self.applied + 1:
                raise InvariantError(f"cannot apply entry {sequence} after entry {self.applied}")
            if changes and isinstance(changes[0], Rename):
                with self._settling:
                    self.settle()
                    self._apply(sequence, changes)
                    self.settle()
            else:
                self._apply(sequence, changes)

    def apply_copy(self, changes: Iterable[Change]) -> None:
        """Apply a part of a copy. It is durable after `sync_all`."""
        for change in changes:
            self._change(change, set(), set())

    def sync_all(self) -> None:
        """Sync everything in the data directory."""
        self._tree.sync_all()

    def _apply(self, sequence: int, changes: Sequence[Change]) -> None:
        files: set[str] = set()
        directories: set[str] = set()
        for change in changes:
            try:
                self._change(change, files, directories)
            except FileNotFoundError:
                if sequence > self._redo_until:
                    raise
        with self._dirty_lock:
            self._dirty_files |= files
            self._dirty_directories |= directories
            self.applied = sequence

    def _change(self, change: Change, files: set[str], directories: set[str]) -> None:
        """Make one change, and add the paths that it leaves unsynced to `files` and `directories`."""
        path = f"{self._root}/{change.path}"
        if isinstance(change, Write):
            files.add(path)
            self._files.get(path).write_at((change.content,), change.position)
            return
        parent, _, name = path.rpartition("/")
        directories.add(parent)
        match change:
            case Create():
                files.add(path)
                self._files.get(path, create=True)
            case Truncate():
                files.add(path)
                self._files.get(path).truncate(change.size)
            case Put():
                ENTRY_BEFORE_PUBLISH.reach()
                files.add(path)
                self._files.forget(path)
                replace(self._filesystem, parent, name, change.content, durable=False)
            case Remove():
                self._files.forget(path)
                with suppress(FileNotFoundError):
                    self._filesystem.remove(path)
            case MakeDirectory():
                parts = change.path.split("/")
                directories.update("/".join([self._root, *parts[:count]]) for count in range(len(parts) + 1))
                self._filesystem.make_directories(path)
            case RemoveDirectory():
                self._files.forget_directory(path)
                with suppress(FileNotFoundError):
                    remove_tree(self._filesystem, path)
            case Rename():
                target = f"{self._root}/{change.target}"
                directories.add(target.rpartition("/")[0])
                for each in (path, target):
                    self._files.forget(each)
                    self._files.forget_directory(each)
                self._filesystem.rename(path, target)

    def settle(self) -> None:
        """Sync the changes of all applied entries, and record that. Entries may be applied concurrently."""
        with self._settling:
            if self._has_sync_failed:  # a second sync could report success for pages that the kernel has dropped
                raise OSError("an earlier sync of the data directory failed")
            with self._dirty_lock:
                applied, files, directories = self.applied, self._dirty_files, self._dirty_directories
                self._dirty_files, self._dirty_directories = set(), set()
            if applied == self.settled:
                return
            self._has_sync_failed = True
            self._sync(files, directories)
            self._store_settled(applied)
            self._has_sync_failed = False
            self.settled = applied

    def _sync(self, files: set[str], directories: set[str]) -> None:
        if len(files) + len(directories) > _SYNCED_ONE_BY_ONE_MAX:
            self._tree.sync_all()
            return
        for path in sorted(files):
            with suppress(FileNotFoundError):  # a later change removed it
                self._filesystem.open(path).sync()
        for path in sorted(directories):
            with suppress(FileNotFoundError):
                self._filesystem.sync_directory(path)
