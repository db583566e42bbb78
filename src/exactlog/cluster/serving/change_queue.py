"""The changes that a leader's broker has made and the cluster has not applied yet."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from exactlog.core.cluster.replication_log_format import Change, Put, Write

_CHANGES_MAX: Final = 1000
_BYTES_MAX: Final = 1024 * 1024


class QueuedChange(NamedTuple):
    """A change, its absolute path, and the size that it leaves there, which may be `DIRECTORY` or `REMOVED`."""

    path: str
    change: Change
    size: int


class ChangeQueue:
    """Changes in order, with indexes of their effects. It only grows, so readers need no lock.

    Attributes:
        sizes: the size that each changed path will have.
        names: the same sizes, by directory and name.
    """

    def __init__(self, changes: Iterable[QueuedChange] = ()) -> None:
        self.changes: list[QueuedChange] = []
        self.sizes: dict[str, int] = {}
        self.names: dict[str, dict[str, int]] = {}
        self._size_bytes = 0
        for queued in changes:
            self.add(*queued)

    def add(self, path: str, change: Change, size: int) -> None:
        directory, _, name = path.rpartition("/")
        self.changes.append(QueuedChange(path, change, size))
        self.sizes[path] = size
        self.names.setdefault(directory, {})[name] = size
        if isinstance(change, (Write, Put)):
            self._size_bytes += len(change.content)

    @property
    def is_full(self) -> bool:
        """Whether more changes would make the entry so large that it delays records."""
        return len(self.changes) >= _CHANGES_MAX or self._size_bytes >= _BYTES_MAX
