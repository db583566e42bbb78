"""A lock on one partition, for a process that works on behalf of the data directory's owner.

Spark tasks compact partitions while their driver holds the data directory's lock. A task can briefly outlive its
driver, and a second attempt of a task can start while the first still runs. Each task therefore locks its partition,
and checks before each publication that its driver is still the directory's owner.
"""

import os
from types import TracebackType
from typing import Self

from msgspec import Struct

from exactlog.core.model.errors import UnavailableError
from exactlog.storage.fs.directory_lock import read_owner
from exactlog.storage.fs.file_lock import FileLock


class DirectoryHolder(Struct, frozen=True):
    """The process recorded in a data directory's lock file."""

    pid: int
    host: str


def holder_of(root: str) -> DirectoryHolder | None:
    """Return the process that locked the data directory last, or None if it was never locked."""
    owner = read_owner(root)
    pid, host = owner.get("pid"), owner.get("host")
    return DirectoryHolder(pid, host) if isinstance(pid, int) and isinstance(host, str) else None


class PartitionHold:
    """A context manager that locks a partition's directory.

    Args:
        root: the data directory.
        name: the name of the partition's directory.
        holder: the process that must own the data directory.

    Raises:
        UnavailableError: another process has locked the partition.
        OSError: the directory cannot be opened on this machine.
    """

    def __init__(self, root: str, name: str, holder: DirectoryHolder) -> None:
        self._root = root
        self._holder = holder
        try:
            self._lock = FileLock(f"{root}/{name}", os.O_RDONLY | os.O_DIRECTORY)
        except BlockingIOError:
            raise UnavailableError(
                f"{root}/{name} is locked by another process", hint="retry when that process has finished"
            ) from None

    def check(self) -> None:
        """Check that no other process has taken over the data directory.

        Raises:
            UnavailableError: the directory has a new owner.
        """
        if holder_of(self._root) != self._holder:
            raise UnavailableError(
                f"{self._root} is no longer locked by process {self._holder.pid} on {self._holder.host}",
                hint="retry when no other process uses the directory",
            )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._lock.release()
