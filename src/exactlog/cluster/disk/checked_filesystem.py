"""The file system that a member's broker reads. It shows the files as the applied entries left them, or fails.

Names and sizes come from the manifest, and every block that is read is compared with its CRC. So neither a client nor a
write of the leader ever depends on damaged bytes. A damaged block is read from another member instead.
"""

import errno
import io
import os
from collections.abc import Callable, Sequence
from typing import Final, NoReturn, Self

from msgspec import Struct

from exactlog.core.cluster.manifest import Checksums, ListedFile, Manifest, top_name
from exactlog.core.cluster.manifest_format import DIRECTORY, REMOVED
from exactlog.storage.fs.cached_reads import read_if_cached
from exactlog.storage.fs.filesystem import Buffer, File, Filesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.runtime import Runtime

_OPEN_FILES_MAX: Final = 16
WRONG_NAME_ERRORS: Final = (FileNotFoundError, NotADirectoryError, IsADirectoryError, FileExistsError)
"""The errors which show that the names on the disk are not those of the manifest."""


class Blocks(Struct, frozen=True):
    """A range of whole blocks of one file, and the checksums that its bytes must have."""

    path: str
    checksums: Checksums
    start: int
    stop: int

    def matches(self, content: bytes) -> bool:
        return self.checksums.matches(content, self.start, self.stop)


class CheckedFilesystem:
    """A read-only `Filesystem` for one data directory. It also holds what the applier and the repairer share.

    Attributes:
        lock: held while a file and its place in the manifest change, so that its holder sees the two agree.
        writable: the files that are open for writing. Use it with the lock.
        in_doubt: the top-level names that the last entry changes, from a startup until it is applied or dropped.
            It may have been applied before, so these files may be ahead of the manifest.
        suspects: relative paths whose contents the repairer must check.
        unchecked: top-level names whose files' names and sizes the repairer must check.
        has_work: set when one of those two grows.
        fetch: reads blocks from other members. It returns None if none of them has the right bytes.
        has_failed_read: whether a read has failed because of damage, which can take a partition offline.
    """

    def __init__(self, disk: Filesystem, root: str, runtime: Runtime) -> None:
        self.disk = disk
        self.runtime = runtime
        self.root = root
        self._prefix_length = len(root) + 1
        self.manifest = Manifest()
        self.lock = runtime.reentrant_lock()
        self.writable = OpenFiles(disk, files_max=_OPEN_FILES_MAX, runtime=runtime)
        self.in_doubt: frozenset[str] = frozenset()
        self.suspects: set[str] = set()
        self.unchecked: set[str] = set()
        self.has_work = runtime.event()
        self.fetch: Callable[[Blocks], bytes | None] = lambda _: None
        self.has_failed_read = False

    def suspect(self, path: str) -> None:
        """Request a check of a file or a directory tree."""
        with self.lock:
            self.suspects.add(path)
        self.has_work.set()

    def end_doubt(self) -> None:
        """Request a check of the names that were in doubt."""
        with self.lock:
            self.unchecked |= self.in_doubt
            self.in_doubt = frozenset()
        self.has_work.set()

    def open_on_disk(self, path: str) -> File | None:
        """Open a relative path without any check. Return None if it is not a file."""
        try:
            return self.disk.open(f"{self.root}/{path}", read_only=True)
        except WRONG_NAME_ERRORS:
            return None

    def read_on_disk(self, path: str, size: int, position: int) -> bytes:
        """Read from a relative path without any check. A file that is missing or unreadable has no bytes."""
        return _read(self.open_on_disk(path), size, position)

    def _relative(self, path: str) -> str:
        return path[self._prefix_length :]

    def _listed(self, path: str) -> ListedFile:
        relative = self._relative(path)
        listed = self.manifest.files.get(relative)
        if listed is None:
            raise os_error(errno.EISDIR if relative in self.manifest.directories else errno.ENOENT, path)
        return listed

    def listed_size(self, path: str) -> int:
        """Return the size of a file, or else `DIRECTORY`, or `REMOVED` if the path does not exist."""
        listed = self.manifest.files.get(self._relative(path))
        if listed is not None:
            return listed.checksums.size
        return DIRECTORY if self.is_directory(path) else REMOVED

    def is_directory(self, path: str) -> bool:
        return self._relative(path) in self.manifest.directories

    # --- the `Filesystem` interface ---

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> File:
        del exclusive, read_only
        if create:
            _reject(path)
        relative = self._relative(path)
        with self.lock:
            return _CheckedFile(self, relative, self._listed(path), self.open_on_disk(relative))

    def read_file(self, path: str) -> bytes:
        file = self.open(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        return self._relative(path) in self.manifest if path.startswith(self.root) else self.disk.exists(path)

    def file_size(self, path: str) -> int:
        return self._listed(path).checksums.size

    def list_names(self, directory: str) -> list[str]:
        names = self.manifest.directories.get(self._relative(directory))
        if names is None:
            raise os_error(errno.ENOTDIR if self.exists(directory) else errno.ENOENT, directory)
        return sorted(names)

    def make_directories(self, path: str) -> None:
        if not self.exists(path):
            _reject(path)

    def remove(self, path: str) -> None:
        _reject(path)

    def remove_directory(self, path: str) -> None:
        _reject(path)

    def rename(self, source: str, target: str) -> None:
        _reject(f"{source} or {target}")

    def link(self, source: str, target: str) -> None:
        _reject(f"{source} or {target}")

    def sync_directory(self, path: str) -> None:
        """Do nothing, because the entries behind every name are durable."""

    def open_tree(self, path: str) -> Self:
        del path
        return self

    def sync_all(self) -> None:
        """Do nothing, as `sync_directory`."""


class _CheckedFile:
    """An open file. As in POSIX, it keeps its contents when its path is removed or replaced."""

    __slots__ = ("_file", "_files", "_listed", "_path")

    def __init__(self, files: CheckedFilesystem, path: str, listed: ListedFile, file: File | None) -> None:
        self._files = files
        self._path = path
        self._listed = listed
        self._file = file

    def read_at(self, size: int, position: int) -> bytes:
        checksums = self._listed.checksums
        if size <= 0 or position >= checksums.size:
            return b""
        start, stop = checksums.blocks_around(size, position)
        content = _read(self._file, stop - start, start)
        if not checksums.matches(content, start, stop):
            content = self._read_again(size, position)
        return content[position - start : position - start + size]

    def read_cached(self, size: int, position: int) -> bytes | None:
        """See `OsFile.read_cached`. Damaged blocks count as uncached, and are left to `read_at`."""
        checksums = self._listed.checksums
        if size <= 0 or position >= checksums.size:
            return b""
        if self._file is None:
            return None
        start, stop = checksums.blocks_around(size, position)
        try:
            content = read_if_cached(self._file, stop - start, start)
        except io.UnsupportedOperation:
            raise
        except OSError:
            return None
        if content is None or not checksums.matches(content, start, stop):
            return None
        return content[position - start : position - start + size]

    def _read_again(self, size: int, position: int) -> bytes:
        """Return the blocks of a read that did not match. A concurrent change or a repair may be the only cause."""
        files, path = self._files, self._path
        with files.lock:
            checksums = self._listed.checksums
            if position >= checksums.size:
                return b""
            blocks = Blocks(path, checksums, *checksums.blocks_around(size, position))
            if files.manifest.files.get(path) is self._listed:
                self._file = files.open_on_disk(path)
            if blocks.matches(content := _read(self._file, blocks.stop - blocks.start, blocks.start)):
                return content
            if top_name(path) not in files.in_doubt:
                files.suspect(path)
        fetched = files.fetch(blocks)
        if fetched is None:
            files.has_failed_read = True
            raise OSError(errno.EIO, "The file is damaged, and no reachable member has it", f"{files.root}/{path}")
        return fetched

    def size(self) -> int:
        return self._listed.checksums.size

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        del buffers, position
        _reject(self._path)

    def truncate(self, size: int) -> None:
        del size
        _reject(self._path)

    def sync_data(self) -> None:
        """Do nothing, because the entries behind every byte are durable."""

    def sync(self) -> None:
        """Do nothing, as `sync_data`."""


def _read(file: File | None, size: int, position: int) -> bytes:
    try:
        return b"" if file is None else file.read_at(size, position)
    except OSError as error:
        if error.errno in (errno.EIO, errno.EISDIR, errno.EBADMSG):  # a bad sector is damage too
            return b""
        raise


def os_error(number: int, path: str) -> OSError:
    """Return the error that the operating system would raise."""
    return OSError(number, os.strerror(number), path)


def _reject(path: str) -> NoReturn:
    raise os_error(errno.EROFS, path)
