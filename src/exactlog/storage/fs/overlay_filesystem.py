"""A copy-on-write file system that never changes the file system below it.

Verification and dry runs use it to see a data directory as the next startup would leave it. Changes are kept in memory
and spill to a temporary file. Directories cannot be created or removed.
"""

import errno
import os
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from exactlog.storage.fs.filesystem import Buffer, File, Filesystem, MemoryFileTree

PAGE_BYTES: Final = 4_096
MEMORY_BYTES: Final = 16 * 1024 * 1024
"""Changed pages beyond this size spill to an anonymous temporary file."""


class Pages:
    """Storage for changed pages, in numbered slots."""

    def __init__(self) -> None:
        self._file = tempfile.SpooledTemporaryFile(max_size=MEMORY_BYTES)  # noqa: SIM115  closed by __del__
        self._count = 0

    def __del__(self) -> None:
        self._file.close()

    def add(self, page: Buffer) -> int:
        """Store a page and return its slot."""
        self._count += 1
        self.replace(self._count - 1, page)
        return self._count - 1

    def replace(self, slot: int, page: Buffer) -> None:
        """Overwrite the page in a slot."""
        self._file.seek(slot * PAGE_BYTES)
        self._file.write(page)

    def read(self, slot: int) -> bytes:
        """Return the page in a slot."""
        self._file.seek(slot * PAGE_BYTES)
        return self._file.read(PAGE_BYTES)


class OverlayFile:
    """A file that consists of changed pages on top of an underlying file.

    Args:
        pages: storage for the changed pages.
        size_below: the number of bytes of the underlying file that are visible.
        on_change: called before each change to the file.
    """

    def __init__(
        self,
        below: Filesystem,
        path: str,
        pages: Pages,
        *,
        size_below: int,
        on_change: Callable[[OverlayFile], None],
    ) -> None:
        self._below = below
        self._path = path
        self._pages = pages
        self._on_change = on_change
        self._size_below = size_below
        self._size = size_below
        self._slots: dict[int, int] = {}
        """The slot of each changed page, by page number."""

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        """Write to the overlay. Writing the bytes that the file already has is not a change."""
        content = b"".join(buffers)
        if self.read_at(len(content), position) == content:
            return
        self._on_change(self)
        self._size = max(self._size, position + len(content))
        start = 0
        while start < len(content):
            number, first = divmod(position + start, PAGE_BYTES)
            part = content[start : start + PAGE_BYTES - first]
            self._put(number, first, part)
            start += len(part)

    def _put(self, number: int, first: int, part: bytes) -> None:
        """Write `part` into page `number`, starting at byte `first` of the page."""
        slot = self._slots.get(number)
        page = self._read_below(PAGE_BYTES, number * PAGE_BYTES) if slot is None else bytearray(self._pages.read(slot))
        page[first : first + len(part)] = part
        if slot is None:
            self._slots[number] = self._pages.add(page)
        else:
            self._pages.replace(slot, page)

    def read_at(self, size: int, position: int) -> bytes:
        end = min(position + size, self._size)
        if end <= position:
            return b""
        content = self._read_below(end - position, position)
        for number in range(position // PAGE_BYTES, (end - 1) // PAGE_BYTES + 1) if self._slots else ():
            slot, start = self._slots.get(number), number * PAGE_BYTES
            if slot is not None:
                first, last = max(start, position), min(start + PAGE_BYTES, end)
                content[first - position : last - position] = self._pages.read(slot)[first - start : last - start]
        return bytes(content)

    def _read_below(self, size: int, position: int) -> bytearray:
        """Read from the underlying file, padding with zeros past its visible end."""
        content = bytearray(size)
        from_below = min(position + size, self._size_below) - position
        if from_below > 0:
            found = self._below.open(self._path, read_only=True).read_at(from_below, position)
            content[: len(found)] = found
        return content

    def truncate(self, size: int) -> None:
        if size == self._size:
            return
        self._on_change(self)
        self._size_below = min(self._size_below, size)
        number, first = divmod(size, PAGE_BYTES)
        self._slots = {page: slot for page, slot in self._slots.items() if page <= number}
        if number in self._slots:
            self._put(number, first, bytes(PAGE_BYTES - first))
        self._size = size

    def sync_data(self) -> None:
        """Do nothing, because the overlay is never durable."""

    def sync(self) -> None:
        """Do nothing, because the overlay is never durable."""

    def size(self) -> int:
        return self._size


_REMOVED: Final = None


class OverlayFilesystem:
    """A `Filesystem` that records changes on top of another one.

    Do not hold two writable handles on the same unchanged file: only the first one that writes is recorded.
    """

    def __init__(self, below: Filesystem) -> None:
        self._below = below
        self._pages = Pages()
        self._files: dict[str, OverlayFile | None] = {}
        """The changed files by path. None marks a file that was removed or renamed away."""

    def changed_paths(self) -> list[str]:
        """Return the sorted paths of the files that were changed or created."""
        return sorted(path for path, file in self._files.items() if file is not _REMOVED)

    # --- the Filesystem interface ---------------------------------------------------------------------------------

    def open(self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False) -> File:
        if path not in self._files and (read_only or self._below.exists(path)):
            if exclusive:
                raise _error(errno.EEXIST, path)
            return self._below.open(path, read_only=True) if read_only else self._unchanged(path)
        file = self._files.get(path)
        if file is _REMOVED:
            if not create:
                raise _error(errno.ENOENT, path)
            self._below.list_names(_parent(path))  # raises if the directory does not exist
            return self._add(path, OverlayFile(self._below, path, self._pages, size_below=0, on_change=_ignore_change))
        if exclusive:
            raise _error(errno.EEXIST, path)
        return file

    def read_file(self, path: str) -> bytes:
        if path not in self._files:
            return self._below.read_file(path)
        file = self._changed(path)
        return file.read_at(file.size(), 0)

    def exists(self, path: str) -> bool:
        return self._files[path] is not _REMOVED if path in self._files else self._below.exists(path)

    def file_size(self, path: str) -> int:
        return self._changed(path).size() if path in self._files else self._below.file_size(path)

    def list_names(self, directory: str) -> list[str]:
        names = dict.fromkeys(self._below.list_names(directory))
        for path, file in self._files.items():
            if _parent(path) == directory:
                name = path.rpartition("/")[2]
                if file is _REMOVED:
                    names.pop(name, None)
                else:
                    names[name] = None
        return list(names)

    def make_directories(self, path: str) -> None:
        """Raise EROFS unless the directory exists."""
        if not self._below.exists(path):
            raise _error(errno.EROFS, path)

    def remove(self, path: str) -> None:
        if not self.exists(path):
            raise _error(errno.ENOENT, path)
        self._files[path] = _REMOVED

    def remove_directory(self, path: str) -> None:
        raise _error(errno.EROFS, path)

    def rename(self, source: str, target: str) -> None:
        file = self._writable(source)
        if file is not self._files.get(target):  # like rename(2), keep both names if they link to one file
            self._files[source], self._files[target] = _REMOVED, file

    def link(self, source: str, target: str) -> None:
        file = self._writable(source)
        if self.exists(target):
            raise _error(errno.EEXIST, target)
        self._files[target] = file

    def sync_directory(self, path: str) -> None:
        """Do nothing, because the overlay is never durable."""

    def open_tree(self, path: str) -> MemoryFileTree:
        self._below.list_names(path)
        return MemoryFileTree()

    def _unchanged(self, path: str) -> OverlayFile:
        size, on_change = self._below.file_size(path), partial(self._note_change, path)
        return OverlayFile(self._below, path, self._pages, size_below=size, on_change=on_change)

    def _note_change(self, path: str, file: OverlayFile) -> None:
        self._files.setdefault(path, file)

    def _add(self, path: str, file: OverlayFile) -> OverlayFile:
        self._files[path] = file
        return file

    def _changed(self, path: str) -> OverlayFile:
        file = self._files[path]
        if file is _REMOVED:
            raise _error(errno.ENOENT, path)
        return file

    def _writable(self, path: str) -> OverlayFile:
        """Return the overlay file for `path`, first adding it to the overlay if it is unchanged."""
        if path not in self._files:
            self._add(path, self._unchanged(path))
        return self._changed(path)


def _ignore_change(file: OverlayFile) -> None:
    """Ignore a change to a file that is already in the overlay."""
    del file


def _parent(path: str) -> str:
    return path.rpartition("/")[0]


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)
