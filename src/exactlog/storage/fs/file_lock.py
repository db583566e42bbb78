"""An exclusive `flock` that belongs to one process, whichever children that process starts.

The kernel ties such a lock to an open file, which a child shares with its parent. That has three consequences:

- Closing does not unlock while a child has the file, as one of `subprocess` does until it executes its program. So the
  owner unlocks explicitly.
- An unlock in a child would release the parent's lock. So a child only closes.
- A forked child would keep the lock alive after its parent's death. So it closes its copy immediately.
"""

import fcntl
import os
from weakref import WeakSet


class FileLock:
    """Opens a path with these flags, and locks it until `release` or garbage collection.

    Raises:
        BlockingIOError: the path is already locked.
    """

    descriptor = -1

    def __init__(self, path: str, flags: int) -> None:
        self._owner_pid = os.getpid()
        _locks.add(self)
        self.descriptor = os.open(path, flags | os.O_CLOEXEC, 0o644)
        try:
            fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """Release the lock. A second call does nothing."""
        descriptor, self.descriptor = self.descriptor, -1
        if descriptor < 0:
            return
        try:
            if os.getpid() == self._owner_pid:
                fcntl.flock(descriptor, fcntl.LOCK_UN)
        finally:
            os.close(descriptor)

    def __del__(self) -> None:
        self.release()


_locks: WeakSet[FileLock] = WeakSet()


def _close_in_child() -> None:
    for lock in list(_locks):
        lock.release()


os.register_at_fork(after_in_child=_close_in_child)
