"""A snapshot of a running leader's directory, for a follower that is new or too far behind.

Every file is hard-linked between two entries, so commits pause only for the linking. The names are exact as of that
moment. A linked file may receive later writes, which is harmless, because the follower applies the same entries next.
"""

import secrets
from collections.abc import Iterator
from typing import Final

from exactlog.cluster.disk.member_file import CLUSTER_DIRECTORY
from exactlog.cluster.disk.replica import Replica, is_directory, replicated_names
from exactlog.core.cluster.replication_log_format import Change, Create, MakeDirectory, Write
from exactlog.storage.fs.atomic_write import remove_tree

SNAPSHOTS: Final = f"{CLUSTER_DIRECTORY}/snapshots"
_PART_BYTES: Final = 1024 * 1024
_PART_CHANGES: Final = 1000


class Snapshot:
    """The directory as of entry `sequence`. Call `take`, then `parts`, and always `remove`."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._filesystem = replica.filesystem
        self._links = f"{replica.root}/{SNAPSHOTS}/{secrets.token_hex(8)}"
        self._directories: list[str] = []
        self._files: list[tuple[str, int]] = []
        """The relative path and size of each file. Its link is named after its position in this list."""
        self.sequence = 0

    def take(self) -> None:
        """Link all files."""
        filesystem, root = self._filesystem, self._replica.root
        filesystem.make_directories(self._links)
        with self._replica.applier.lock:
            self.sequence = self._replica.applier.applied
            unvisited = replicated_names(filesystem, root)
            while unvisited:
                name = unvisited.pop()
                path = f"{root}/{name}"
                if is_directory(filesystem, path):
                    self._directories.append(name)
                    unvisited += [f"{name}/{child}" for child in filesystem.list_names(path)]
                else:
                    filesystem.link(path, f"{self._links}/{len(self._files)}")
                    self._files.append((name, filesystem.file_size(path)))

    def parts(self) -> Iterator[list[Change]]:
        """Yield the changes that rebuild the directory, about a megabyte at a time."""
        part: list[Change] = []
        size = 0
        for change in self._changes():
            part.append(change)
            size += len(change.content) if isinstance(change, Write) else 0
            if size >= _PART_BYTES or len(part) >= _PART_CHANGES:
                yield part
                part, size = [], 0
        yield part

    def _changes(self) -> Iterator[Change]:
        yield from map(MakeDirectory, self._directories)
        for number, (name, size) in enumerate(self._files):
            yield Create(name)
            file = self._filesystem.open(f"{self._links}/{number}", read_only=True)
            for position in range(0, size, _PART_BYTES):
                yield Write(name, position, file.read_at(min(_PART_BYTES, size - position), position))

    def remove(self) -> None:
        """Remove the links."""
        if self._filesystem.exists(self._links):
            remove_tree(self._filesystem, self._links)
