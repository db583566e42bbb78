"""An in-memory file system that simulates I/O errors, a full disk, bit rot, crashes and power cuts."""

import errno
import os
from collections.abc import Iterator, Sequence
from random import Random

from exactlog.storage.fs.filesystem import Buffer, MemoryFilesystem
from exactlog.testing.fs.inodes import (
    DirectoryInode,
    FileInode,
    Inode,
    RecoveredTree,
    all_survive,
    none_survive,
    some_survive,
)
from exactlog.testing.fs.ordered_failures import FaultInjector

SECTOR_BYTES = 512


class FailingFile:
    """An open file of a `FailingFilesystem`."""

    def __init__(self, path: str, inode: FileInode, filesystem: FailingFilesystem, *, read_only: bool) -> None:
        self._path = path
        self._inode = inode
        self._filesystem = filesystem
        self._is_read_only = read_only

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        content = b"".join(buffers)
        with self._filesystem.carried_out("write_at", self._path, len(content)):
            self._require_writable(errno.EBADF)
            growth = position + len(content) - len(self._inode.content) if content else 0
            excess = max(0, growth - self._filesystem.room_for(growth))
            self._inode.write(content[: max(0, len(content) - excess)], position)
            if excess:
                raise _error(errno.ENOSPC, self._path)

    def read_at(self, size: int, position: int) -> bytes:
        available = max(0, len(self._inode.content) - position)
        with self._filesystem.carried_out("read_at", self._path, min(size, available)):
            return bytes(self._inode.content[position : position + size])

    def truncate(self, size: int) -> None:
        with self._filesystem.carried_out("truncate", self._path):
            self._require_writable(errno.EINVAL)
            growth = size - len(self._inode.content)
            if growth > self._filesystem.room_for(growth):
                raise _error(errno.ENOSPC, self._path)
            self._inode.truncate(size)

    def sync_data(self) -> None:
        self._sync("sync_data")

    def sync(self) -> None:
        self._sync("sync")

    def size(self) -> int:
        with self._filesystem.carried_out("size", self._path):
            return len(self._inode.content)

    def _sync(self, name: str) -> None:
        with self._filesystem.carried_out(name, self._path, when_refused=self._inode.fail_sync):
            self._inode.sync()

    def _require_writable(self, error: int) -> None:
        if self._is_read_only:
            raise _error(error, self._path)


class FailingFileTree:
    """A directory tree of a `FailingFilesystem`."""

    def __init__(self, path: str, filesystem: FailingFilesystem) -> None:
        self._path = path
        self._filesystem = filesystem

    def sync_all(self) -> None:
        self._filesystem.sync_all(self._path)


class FailingFilesystem(FaultInjector):
    """An in-memory file system that tracks which data is durable and injects faults on request.

    Without faults it is an ordinary thread-safe `Filesystem`. The test helpers (`after_power_cut`, `flip_bit` and so
    on) are not recorded as operations, and they still work after a crash.

    Args:
        content: the initial, durable content, such as the result of an earlier `after_power_cut`.
        sector_bytes: the unit of atomic writes. Real disks use 512 or 4096. A smaller value also tears small writes.

    Attributes:
        capacity_bytes: the total size limit, or None. It can be changed at any time. Exceeding it raises
            `OSError(ENOSPC)`: a write stores as much as fits, and no new name can be created on a full disk.
    """

    def __init__(
        self,
        content: MemoryFilesystem | None = None,
        *,
        capacity_bytes: int | None = None,
        sector_bytes: int = SECTOR_BYTES,
    ) -> None:
        super().__init__()
        self.capacity_bytes = capacity_bytes
        self._sector_bytes = sector_bytes
        self._root = DirectoryInode()
        if content is not None:
            self._copy_from(content, "", self._root, {})

    # State after a crash

    def after_power_cut(self, chance: Random | None = None) -> MemoryFilesystem:
        """Return the files that a power cut at this moment would leave. This file system is not changed.

        Without `chance`, only durable state survives: each file and directory as of its last sync. With `chance`, a
        random part of the rest also survives, as POSIX allows. Each sector, file size and directory entry can be in any
        state that it had since its last sync. So a later write can survive an earlier one, lost sectors read as zeros,
        and a file can exist without its data.
        """
        with self._lock:
            return RecoveredTree(self._root, none_survive if chance is None else lambda: some_survive(chance)).copy()

    def after_kill(self) -> MemoryFilesystem:
        """Return the files that killing the process would leave: every write survives, synced or not."""
        with self._lock:
            return RecoveredTree(self._root, all_survive).copy()

    # Disk space

    @property
    def used_bytes(self) -> int:
        """The total size of all files that have not been deleted."""
        files: dict[FileInode, None] = {}
        todo = [self._root]
        while todo:
            for inode in list(todo.pop().entries.values()):
                if isinstance(inode, DirectoryInode):
                    todo.append(inode)
                else:
                    files[inode] = None
        return sum(len(file.content) for file in files)

    def room_for(self, growth: int) -> int:
        """Return how many of `growth` additional bytes fit on the disk."""
        if self.capacity_bytes is None or growth <= 0:
            return growth
        return min(growth, max(0, self.capacity_bytes - self.used_bytes))

    # Bit rot

    def flip_bit(self, path: str, byte: int, bit: int) -> None:
        """Silently flip one bit of a file, both in the page cache and on disk. Bit 0 is the lowest.

        Raises:
            OSError: the file does not exist.
            ValueError: `byte` is outside the file.
        """
        with self._lock:
            inode = self._file(path)
            if not 0 <= byte < len(inode.content):
                raise ValueError(f"{path} has {len(inode.content)} bytes, so byte {byte} is out of range")
            inode.flip(byte, bit)

    def flip_random_bit(self, path: str, chance: Random) -> tuple[int, int]:
        """Flip a random bit and return its (byte, bit) position. Raises the same errors as `flip_bit`."""
        size = len(self._file(path).content)
        if size == 0:
            raise ValueError(f"{path} is empty")
        byte, bit = chance.randrange(size), chance.randrange(8)
        self.flip_bit(path, byte, bit)
        return byte, bit

    # The Filesystem interface

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> FailingFile:
        with self.carried_out("create" if create else "open", path):
            directory, name = self._parent_and_name(path)
            found = directory.entries.get(name)
            if found is None and create:
                self._require_space(path)
                found = FileInode(self._sector_bytes)
                directory.enter(name, found)
            elif found is not None and create and exclusive:
                raise _error(errno.EEXIST, path)
            return FailingFile(path, self._file(path), self, read_only=read_only)

    def read_file(self, path: str) -> bytes:
        found = self._find(path)
        size = len(found.content) if isinstance(found, FileInode) else 0
        with self.carried_out("read_file", path, size):
            return bytes(self._file(path).content)

    def exists(self, path: str) -> bool:
        with self.carried_out("exists", path):
            return self._find(path) is not None

    def file_size(self, path: str) -> int:
        with self.carried_out("file_size", path):
            return len(self._file(path).content)

    def list_names(self, directory: str) -> list[str]:
        with self.carried_out("list_names", directory):
            return list(self._directory(directory).entries)

    def make_directories(self, path: str) -> None:
        with self.carried_out("make_directories", path):
            directory = self._root
            names = _names(path)
            for depth, name in enumerate(names, start=1):
                found = directory.entries.get(name)
                if found is None:
                    self._require_space(path)
                    found = DirectoryInode()
                    directory.enter(name, found)
                if isinstance(found, FileInode):
                    raise _error(errno.EEXIST if depth == len(names) else errno.ENOTDIR, path)
                directory = found

    def remove(self, path: str) -> None:
        with self.carried_out("remove", path):
            self._file(path)
            directory, name = self._parent_and_name(path)
            directory.enter(name, None)

    def remove_directory(self, path: str) -> None:
        with self.carried_out("remove_directory", path):
            if self._directory(path).entries:
                raise _error(errno.ENOTEMPTY, path)
            directory, name = self._parent_and_name(path)
            directory.enter(name, None)

    def rename(self, source: str, target: str) -> None:
        with self.carried_out("rename", target):
            old_directory, old_name = self._parent_and_name(source)
            new_directory, new_name = self._parent_and_name(target)
            inode = self._existing(source)
            replaced = new_directory.entries.get(new_name)
            if replaced is inode:
                return  # rename(2) keeps both names if they are links to the same file
            if f"{target}/".startswith(f"{source}/"):
                raise _error(errno.EINVAL, target)
            if f"{source}/".startswith(f"{target}/"):
                raise _error(errno.ENOTEMPTY, target)
            _require_replaceable(replaced, by=inode, path=target)
            new_directory.enter(new_name, inode)
            old_directory.enter(old_name, None)

    def link(self, source: str, target: str) -> None:
        with self.carried_out("link", target):
            inode = self._existing(source)
            directory, name = self._parent_and_name(target)
            if name in directory.entries:
                raise _error(errno.EEXIST, target)
            if isinstance(inode, DirectoryInode):
                raise _error(errno.EPERM, source)
            self._require_space(target)
            directory.enter(name, inode)

    def sync_directory(self, path: str) -> None:
        with self.carried_out("sync_directory", path, when_refused=lambda: self._directory(path).fail_sync()):
            self._directory(path).sync()

    def open_tree(self, path: str) -> FailingFileTree:
        self._directory(path)
        return FailingFileTree(path, self)

    def sync_all(self, path: str) -> None:
        """Make every file and name under a directory durable, like `open_tree(path).sync_all()`."""

        def fail() -> None:
            for inode in _below(self._directory(path)):
                inode.fail_sync()

        with self.carried_out("sync_all", path, when_refused=fail):
            for inode in _below(self._directory(path)):
                inode.sync()

    # Internals

    def _find(self, path: str) -> Inode | None:
        found: Inode | None = self._root
        for name in _names(path):
            found = found.entries.get(name) if isinstance(found, DirectoryInode) else None
        return found

    def _existing(self, path: str) -> Inode:
        directory, name = self._parent_and_name(path)
        found = directory.entries.get(name)
        if found is None:
            raise _error(errno.ENOENT, path)
        return found

    def _file(self, path: str) -> FileInode:
        found = self._existing(path)
        if isinstance(found, DirectoryInode):
            raise _error(errno.EISDIR, path)
        return found

    def _directory(self, path: str) -> DirectoryInode:
        found: Inode | None = self._root
        for name in _names(path):
            if not isinstance(found, DirectoryInode):
                break
            found = found.entries.get(name)
        if not isinstance(found, DirectoryInode):
            raise _error(errno.ENOENT if found is None else errno.ENOTDIR, path)
        return found

    def _parent_and_name(self, path: str) -> tuple[DirectoryInode, str]:
        """Return the parent directory and the last component of a path."""
        names = _names(path)
        if not names:
            raise _error(errno.EISDIR, path)
        return self._directory("/".join(names[:-1])), names[-1]

    def _require_space(self, path: str) -> None:
        if not self.room_for(1):
            raise _error(errno.ENOSPC, path)

    def _copy_from(
        self, content: MemoryFilesystem, path: str, directory: DirectoryInode, files: dict[int, FileInode]
    ) -> None:
        for name in sorted(content.list_names(path or "/")):  # sorted, so that a seeded run can be repeated
            child = f"{path}/{name}"
            try:
                file = content.open(child)
            except IsADirectoryError:
                new = DirectoryInode()
                directory.enter(name, new)
                self._copy_from(content, child, new, files)
                continue
            if id(file) not in files:
                inode = files[id(file)] = FileInode(self._sector_bytes)
                inode.write(file.read_at(file.size(), 0), 0)
                inode.sync()
            directory.enter(name, files[id(file)])
        directory.sync()


def _require_replaceable(replaced: Inode | None, *, by: Inode, path: str) -> None:
    match replaced, by:
        case DirectoryInode(), FileInode():
            raise _error(errno.EISDIR, path)
        case FileInode(), DirectoryInode():
            raise _error(errno.ENOTDIR, path)
        case DirectoryInode(entries=entries), _ if entries:
            raise _error(errno.ENOTEMPTY, path)


def _below(directory: DirectoryInode) -> Iterator[Inode]:
    """Yield the directory and everything under it."""
    yield directory
    for inode in directory.entries.values():
        if isinstance(inode, DirectoryInode):
            yield from _below(inode)
        else:
            yield inode


def _names(path: str) -> list[str]:
    return [name for name in path.split("/") if name]


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)
