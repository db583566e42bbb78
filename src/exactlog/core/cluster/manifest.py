"""The manifest: the name, size and checksums that every replicated file must have.

A member computes it from the entries that it applies, and not from its disk. So all members have the same manifest
after the same entry, and a file that differs from it is damaged.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Final

import crc32c
from msgspec import Struct

from exactlog.core.cluster.manifest_format import BLOCK_BYTES, CRC_BYTES, DIRECTORY, REMOVED, Row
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

type ReadAt = Callable[[int, int], bytes]
"""Reads a size at a position, like `File.read_at`."""

_COMPARED_PREFIXES: Final = ("topic=", "catalog.db")
"""The digest leaves other files out, because members from before the manifest may differ in files that users added."""
_DIGEST_MASK: Final = 2**63 - 1


class Checksums(Struct, frozen=True, gc=False):
    """A file's size, and the CRC-32C of each of its blocks."""

    size: int = 0
    crcs: bytes = b""

    def matches(self, content: bytes, start: int, stop: int) -> bool:
        """Return whether `content` is the file's bytes in a range of whole blocks."""
        expected = self.crcs[start // BLOCK_BYTES * CRC_BYTES : _block_count(stop) * CRC_BYTES]
        return len(content) == stop - start and block_crcs(content) == expected

    def blocks_around(self, size: int, position: int) -> tuple[int, int]:
        """Return the start and the stop of the whole blocks that a read touches."""
        return position // BLOCK_BYTES * BLOCK_BYTES, min(_block_count(position + size) * BLOCK_BYTES, self.size)

    def appended(self, content: bytes) -> Checksums:
        """Return the checksums after an append."""
        room, crcs, view = -self.size % BLOCK_BYTES, self.crcs, memoryview(content)
        if room:
            last = crc32c.crc32c(view[:room], int.from_bytes(crcs[-CRC_BYTES:]))
            crcs = crcs[:-CRC_BYTES] + last.to_bytes(CRC_BYTES)
        return Checksums(self.size + len(content), crcs + block_crcs(view[room:]) if len(content) > room else crcs)


def block_crcs(content: bytes | bytearray | memoryview) -> bytes:
    """Return the CRCs of content that starts at a block boundary."""
    if 0 < len(content) <= BLOCK_BYTES:
        return crc32c.crc32c(content).to_bytes(CRC_BYTES)
    view = memoryview(content)
    starts = range(0, len(view), BLOCK_BYTES)
    return b"".join([crc32c.crc32c(view[start : start + BLOCK_BYTES]).to_bytes(CRC_BYTES) for start in starts])


def _block_count(size: int) -> int:
    return -(-size // BLOCK_BYTES)


def size_after(size: int, change: Write | Truncate) -> int:
    """Return the size of a file after a change."""
    if isinstance(change, Truncate):
        return change.size
    return max(size, change.position + len(change.content)) if change.content else size


def is_append(size: int, change: Write | Truncate) -> bool:
    """Return whether a change adds to the end of a file or does nothing, so that its effect needs no old bytes."""
    return change.size == size if isinstance(change, Truncate) else change.position == size or not change.content


def _rewritten_range(size: int, change: Write | Truncate) -> tuple[int, int]:
    """Return the whole blocks, in the changed file, of a change that is not an append."""
    first = change.size if isinstance(change, Truncate) else change.position
    end = change.size if isinstance(change, Truncate) else change.position + len(change.content)
    stop = min(_block_count(end) * BLOCK_BYTES, size_after(size, change))
    return min(first, size) // BLOCK_BYTES * BLOCK_BYTES, stop


def rewritten_crcs(size: int, change: Write | Truncate, read_at: ReadAt) -> bytes:
    """Compute the `crcs` of a change that is not an append, from the bytes that the file has before it."""
    start, stop = _rewritten_range(size, change)
    content = bytearray(read_at(min(stop, size) - start, start).ljust(stop - start, b"\0"))
    if isinstance(change, Write):
        content[change.position - start : change.position - start + len(change.content)] = change.content
    return block_crcs(content)


def top_name(path: str) -> str:
    """Return the first name of a relative path. For the files of a partition, that is its directory."""
    return path.partition("/")[0]


class ListedFile:
    """One file of a manifest. Like an inode, it follows a rename, and a `Put` replaces it with another.

    Attributes:
        rewrites: counts the changes that were not appends. While it stays the same, no existing byte has changed.
    """

    __slots__ = ("checksums", "rewrites")

    def __init__(self, checksums: Checksums) -> None:
        self.checksums = checksums
        self.rewrites = 0


class Manifest:
    """The files and directories of a data directory, by relative path. The root is the empty path.

    One thread changes it. Other threads may concurrently look up paths and walk it.

    Attributes:
        digest: a checksum of the names, sizes and CRCs of the partitions' files and the catalog.
    """

    def __init__(self, rows: Iterable[Row] = ()) -> None:
        self.files: dict[str, ListedFile] = {}
        self.directories: dict[str, set[str]] = {"": set()}
        self.digest = 0
        self._changed: dict[str, int] = {}
        """The first changed block of each path that has changed since `take_changes`."""
        for row in rows:
            if row.size == DIRECTORY:
                self._make_directory(row.path)
            else:
                self._put(row.path, ListedFile(Checksums(row.size, row.crcs)))
        self._changed = {}

    def __contains__(self, path: str) -> bool:
        return path in self.files or path in self.directories

    def walk(self, path: str) -> Iterator[str]:
        """Yield a path, if it is listed, and everything below it. A directory precedes its contents."""
        if path in self:
            yield path
        for name in sorted(self.directories.get(path, ())):
            yield from self.walk(f"{path}/{name}" if path else name)

    def apply(self, change: Change, read_at: ReadAt) -> None:
        """Record a change. One that concerns a missing file is ignored, as an entry that is repeated can have it.

        Args:
            read_at: reads the file before the change. Only the entries of older releases, without `crcs`, need it.
        """
        path = change.path
        match change:
            case Write() | Truncate():
                if (file := self.files.get(path)) is not None:
                    self._change_file(file, change, read_at)
            case Put():
                self._put(path, ListedFile(Checksums(len(change.content), block_crcs(change.content))))
            case Create():
                if path not in self.files:
                    self._put(path, ListedFile(Checksums()))
            case MakeDirectory():
                self._make_directory(path)
            case Remove() | RemoveDirectory():
                self._remove(path)
            case Rename():
                moved = [(change.target + each[len(path) :], self.files.get(each)) for each in self.walk(path)]
                self._remove(path)
                for target, file in moved:
                    self._make_directory(target) if file is None else self._put(target, file)

    def _change_file(self, file: ListedFile, change: Write | Truncate, read_at: ReadAt) -> None:
        path, old = change.path, file.checksums
        is_rewrite = not is_append(old.size, change)
        if is_rewrite:
            start, stop = _rewritten_range(old.size, change)
            crcs = rewritten_crcs(old.size, change, read_at) if change.crcs is None else change.crcs
            size, first = size_after(old.size, change), start // BLOCK_BYTES
            rest = old.crcs[_block_count(stop) * CRC_BYTES : _block_count(size) * CRC_BYTES]
            new = Checksums(size, old.crcs[: first * CRC_BYTES] + crcs + rest)
        elif isinstance(change, Write):
            new, first = old.appended(change.content), old.size // BLOCK_BYTES
        else:
            return
        file.checksums = new
        file.rewrites += is_rewrite  # after the checksums, because readers take the two in the opposite order
        self.digest = (self.digest + _hash(path, new) - _hash(path, old)) & _DIGEST_MASK
        self._changed[path] = min(first, self._changed.get(path, first))

    def _put(self, path: str, file: ListedFile) -> None:
        old = self.files.get(path)
        replaced = 0 if old is None else _hash(path, old.checksums)
        self.digest = (self.digest + _hash(path, file.checksums) - replaced) & _DIGEST_MASK
        self.files[path] = file
        self._enter(path)

    def _make_directory(self, path: str) -> None:
        if path not in self.directories:
            self.directories[path] = set()
            self._enter(path)

    def _enter(self, path: str) -> None:
        parent, _, name = path.rpartition("/")
        self._make_directory(parent)
        self.directories[parent].add(name)
        self._changed[path] = 0

    def _remove(self, path: str) -> None:
        for each in reversed(list(self.walk(path))):
            parent, _, name = each.rpartition("/")
            self.directories[parent].discard(name)
            self.directories.pop(each, None)
            if (file := self.files.pop(each, None)) is not None:
                self.digest = (self.digest - _hash(each, file.checksums)) & _DIGEST_MASK
            self._changed[each] = 0

    def take_changes(self) -> list[Row]:
        """Return a row for each path that has changed since the previous call."""
        changed, self._changed, rows = self._changed, {}, []
        for path, first in changed.items():
            if (file := self.files.get(path)) is None:
                rows.append(Row(path, DIRECTORY if path in self.directories else REMOVED))
            else:
                rows.append(Row(path, file.checksums.size, file.checksums.crcs[first * CRC_BYTES :], first))
        return rows

    def snapshot(self) -> Iterator[Row]:
        """Return the rows of all paths as of now. The call only copies references, and the iterator does the rest."""
        directories, paths = list(self.directories), list(self.files)
        checksums = [file.checksums for file in self.files.values()]

        def rows() -> Iterator[Row]:
            yield from (Row(path, DIRECTORY) for path in directories if path)
            yield from (Row(path, each.size, each.crcs) for path, each in zip(paths, checksums, strict=True))

        return rows()


def _hash(path: str, checksums: Checksums) -> int:
    if not path.startswith(_COMPARED_PREFIXES):
        return 0
    return (crc32c.crc32c(checksums.crcs, crc32c.crc32c(path.encode())) | 1 << 32) * (2 * checksums.size + 1)
