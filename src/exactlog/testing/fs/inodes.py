"""In-memory files and directories that track what a power cut can lose.

The model has one rule. After a power cut, each unsynced item (a sector, a file size or a directory entry) is
independently in any state that it had since it was last durable. POSIX guarantees neither ordering nor atomicity before
a sync, disks write whole sectors, and file systems fill unwritten ranges with zeros.
"""

from collections.abc import Callable, Hashable, Iterator
from random import Random

from exactlog.storage.fs.filesystem import MemoryFilesystem

Survival = Callable[[], bool]
"""Decides, for each unsynced change from oldest to newest, whether it reached the disk."""


def none_survive() -> Survival:
    """Lose every unsynced change."""
    return lambda: False


def all_survive() -> Survival:
    """Keep every unsynced change."""
    return lambda: True


def some_survive(chance: Random) -> Survival:
    """Keep none, all, or a random fraction of the unsynced changes."""
    share = chance.choice((0.0, chance.random(), 1.0))
    return lambda: chance.random() < share


class Unsynced[Key: Hashable, State]:
    """The states that each item has had since it was last durable, oldest first."""

    def __init__(self) -> None:
        self._states: dict[Key, list[State]] = {}
        self._dirty: set[Key] = set()

    def change(self, key: Key, before: State, after: State) -> None:
        """Record a change of one item."""
        self._states.setdefault(key, [before]).append(after)
        self._dirty.add(key)

    def sync(self) -> None:
        """Make durable the items changed since the last sync attempt, whether that attempt succeeded or failed."""
        for key in self._dirty:
            del self._states[key]
        self._dirty.clear()

    def drop(self) -> None:
        """Record a failed sync. The changes may or may not be on disk, and later syncs will not retry them."""
        self._dirty.clear()

    def states(self, key: Key) -> list[State]:
        """Return an item's states, starting with the durable one. The list is empty if its current state is durable."""
        return self._states.get(key, [])

    def find(self, survives: Survival) -> Iterator[tuple[Key, State]]:
        """Yield the state of each unsynced item after a power cut."""
        for key, (found, *later) in self._states.items():
            for state in later:
                if not survives():
                    break
                found = state  # noqa: PLW2901  this change survived
            yield key, found


class FileInode:
    """A file's content.

    Attributes:
        content: the bytes that a read returns now.
        links: the number of hard links.
    """

    def __init__(self, sector_bytes: int) -> None:
        self.content = bytearray()
        self.links = 0
        self._sector_bytes = sector_bytes
        self._sectors = Unsynced[int, bytes]()
        self._size = Unsynced[None, int]()

    def write(self, content: bytes | bytearray | memoryview, position: int) -> None:
        """Write sector by sector, so that a power cut can leave the file size at any sector boundary."""
        for sector, start, end in self._spans(position, position + len(content)):
            before, size = self._sector(sector), len(self.content)
            self.content.extend(bytes(max(0, start - size)))
            self.content[start:end] = content[start - position : end - position]
            self._sectors.change(sector, before, self._sector(sector))
            self._size.change(None, size, len(self.content))

    def truncate(self, size: int) -> None:
        before = [(sector, self._sector(sector)) for sector, _, _ in self._spans(size, len(self.content))]
        self._size.change(None, len(self.content), size)
        del self.content[size:]
        self.content.extend(bytes(size - len(self.content)))
        for sector, content in before:
            self._sectors.change(sector, content, self._sector(sector))

    def sync(self) -> None:
        self._sectors.sync()
        self._size.sync()

    def fail_sync(self) -> None:
        self._sectors.drop()
        self._size.drop()

    def flip(self, byte: int, bit: int) -> None:
        """Flip a bit in the current content and in every state that may be on disk."""
        sector, position = divmod(byte, self._sector_bytes)
        states = self._sectors.states(sector)
        states[:] = [_flipped(state, position, bit) for state in states]
        self.content[byte] ^= 1 << bit

    def find(self, make_survival: Callable[[], Survival]) -> bytes:
        """Return the content after a power cut."""
        found = bytearray(self.content)
        for sector, content in self._sectors.find(make_survival()):
            start = sector * self._sector_bytes
            found.extend(bytes(max(0, start + self._sector_bytes - len(found))))
            found[start : start + self._sector_bytes] = content.ljust(self._sector_bytes, b"\0")
        size = len(self.content)
        for _, size in self._size.find(make_survival()):
            found.extend(bytes(max(0, size - len(found))))
        return bytes(found[:size])

    def _sector(self, sector: int) -> bytes:
        return bytes(self.content[sector * self._sector_bytes : (sector + 1) * self._sector_bytes])

    def _spans(self, start: int, end: int) -> Iterator[tuple[int, int, int]]:
        """Yield (sector, start, end) for each sector that overlaps the byte range."""
        while start < end:
            sector = start // self._sector_bytes
            bound = min(end, (sector + 1) * self._sector_bytes)
            yield sector, start, bound
            start = bound


class DirectoryInode:
    """A directory's entries.

    Attributes:
        entries: the entries that a listing returns now.
        links: 1, or 0 after the directory is removed.
    """

    def __init__(self) -> None:
        self.entries: dict[str, Inode] = {}
        self.links = 0
        self._names = Unsynced[str, Inode | None]()

    def enter(self, name: str, inode: Inode | None) -> None:
        """Bind a name to an inode, replacing any existing entry. None removes the entry."""
        before = self.entries.pop(name, None)
        self._names.change(name, before, inode)
        if before is not None:
            before.links -= 1
        if inode is not None:
            inode.links += 1
            self.entries[name] = inode

    def sync(self) -> None:
        self._names.sync()

    def fail_sync(self) -> None:
        self._names.drop()

    def find(self, survives: Survival) -> dict[str, Inode]:
        """Return the entries after a power cut, ignoring renames between directories."""
        found: dict[str, Inode | None] = {**self.entries, **dict(self._names.find(survives))}
        return {name: inode for name, inode in found.items() if inode is not None}


Inode = FileInode | DirectoryInode


Entry = tuple[DirectoryInode, str]


class RecoveredTree:
    """The directory tree after a power cut.

    Directories lose entries independently, except for the rename guarantees that real file systems give. A rename may
    leave both names (UFS writes the new one first), but not neither (ext4 and XFS change both in one transaction), and
    a directory never has two names. The exception is when the source directory was synced after the rename and the
    target directory was not: then the old name is gone and the new one may be missing.
    """

    def __init__(self, root: DirectoryInode, make_survival: Callable[[], Survival]) -> None:
        self._root = root
        self._make_survival = make_survival
        self._entries: dict[DirectoryInode, dict[str, Inode]] = {}
        self._old_names: dict[DirectoryInode, dict[str, DirectoryInode]] = {}
        self._restore_unreachable()

    def copy(self) -> MemoryFilesystem:
        """Copy the tree into a new in-memory file system."""
        copy = MemoryFilesystem()
        paths: dict[FileInode, str] = {}
        todo = [(self._root, "")]
        while todo:
            directory, parent = todo.pop()
            for name, inode in self._names(directory).items():
                path = f"{parent}/{name}"
                if isinstance(inode, DirectoryInode):
                    copy.make_directories(path)
                    todo.append((inode, path))
                elif inode in paths:
                    copy.link(paths[inode], path)
                else:
                    paths[inode] = path
                    copy.open(path, create=True).write_at((inode.find(self._make_survival),), 0)
        return copy

    def _names(self, directory: DirectoryInode) -> dict[str, Inode]:
        """Return a directory's surviving entries, holding back old names of subdirectories that may have moved."""
        if directory not in self._entries:
            found = directory.find(self._make_survival())
            self._old_names[directory] = {
                name: inode
                for name, inode in found.items()
                if isinstance(inode, DirectoryInode) and directory.entries.get(name) is not inode
            }
            for name in self._old_names[directory]:
                del found[name]
            self._entries[directory] = found
        return self._entries[directory]

    def _reached(self, start: Inode) -> dict[Inode, None]:
        """Return every inode that is reachable from `start`."""
        reached = {start: None}
        todo = [start]
        while todo:
            inode = todo.pop()
            if isinstance(inode, DirectoryInode):
                new = [found for found in self._names(inode).values() if found not in reached]
                reached.update(dict.fromkeys(new))
                todo += new
        return reached

    def _restore_unreachable(self) -> None:
        """Restore the old name of each renamed inode that would otherwise be unreachable."""
        durable = _durable_entries(self._root)
        while lost := self._lost(durable):
            inode = max(lost, key=lambda inode: len(self._reached(inode)))  # restore parents first
            directory, name = lost[inode]
            reached = self._reached(self._root)
            self._names(directory)[name] = inode
            while directory not in reached:  # its old directory was removed after the rename
                above, name = durable[directory]
                self._names(above)[name] = directory
                directory = above

    def _lost(self, durable: dict[Inode, Entry]) -> dict[Inode, Entry]:
        """Return the unreachable inodes that have a surviving old name, or a durable name and were not deleted."""
        reached = self._reached(self._root)
        lost: dict[Inode, Entry] = {}
        for directory, old_names in self._old_names.items():
            for name, moved in old_names.items():
                if directory in reached and moved not in reached and name not in self._entries[directory]:
                    lost[moved] = (directory, name)
        for inode, entry in durable.items():
            if inode.links and inode not in reached:
                lost.setdefault(inode, entry)
        return lost


def _durable_entries(root: DirectoryInode) -> dict[Inode, Entry]:
    """Return the durable directory and name of every inode that has one."""
    entries: dict[Inode, Entry] = {}
    todo = [root]
    while todo:
        directory = todo.pop()
        for name, inode in directory.find(none_survive()).items():
            if inode not in entries:
                entries[inode] = (directory, name)
                if isinstance(inode, DirectoryInode):
                    todo.append(inode)
    return entries


def _flipped(content: bytes, position: int, bit: int) -> bytes:
    """Return `content` with one bit flipped, or unchanged if `position` is past its end."""
    if position >= len(content):
        return content
    return content[:position] + bytes((content[position] ^ 1 << bit,)) + content[position + 1 :]
