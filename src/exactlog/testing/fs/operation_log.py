"""Records the operations on a file system."""

from collections.abc import Callable
from typing import NamedTuple

READS = frozenset({"open", "read_at", "read_file", "size", "file_size", "list_names", "exists"})
SYNCS = frozenset({"sync_data", "sync", "sync_directory", "sync_all"})
STEPS = SYNCS | {"create", "write_at", "truncate", "make_directories", "remove", "remove_directory", "rename", "link"}
"""The operations that change content or durability. Crashing at any other operation leaves no new state."""


class Operation(NamedTuple):
    """One call to the file system.

    Attributes:
        name: the method name. `open(create=True)` is recorded as `create`.
        path: the path, or the target path of `link` and `rename`.
        size: the number of bytes read or written.
    """

    name: str
    path: str
    size: int = 0


class OperationLog:
    """The operations requested of a file system.

    Attributes:
        operations: all operations in order, including failed ones.
        before: a hook that is called before each operation. It may block or inspect the file system. If it raises, the
            operation fails with that exception and is neither executed nor recorded.
    """

    def __init__(self) -> None:
        self.operations: list[Operation] = []
        self.before: Callable[[Operation], None] = _pass

    def note(self, operation: Operation) -> None:
        """Run the `before` hook and record the operation."""
        self.before(operation)
        self.operations.append(operation)

    def names(self, *kinds: str) -> list[str]:
        """Return the names of the recorded operations, filtered by `kinds` if any are given."""
        return [operation.name for operation in self.operations if not kinds or operation.name in kinds]

    @property
    def steps(self) -> int:
        """The number of recorded operations that change content or durability."""
        return len(self.names(*STEPS))

    @property
    def bytes_read(self) -> int:
        """The total number of bytes read."""
        return sum(operation.size for operation in self.operations if operation.name in {"read_at", "read_file"})

    def clear(self) -> None:
        """Discard the recorded operations."""
        self.operations.clear()


def _pass(operation: Operation) -> None:
    del operation
