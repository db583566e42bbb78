"""A temporary directory that survives the exit of a forked child, unlike `tempfile.TemporaryDirectory`."""

import os
import shutil
import tempfile
import weakref
from pathlib import Path


class TemporaryFolder:
    """A new directory. The process that created it deletes it at `remove()`, at garbage collection or at exit."""

    def __init__(self, prefix: str) -> None:
        self.path = Path(tempfile.mkdtemp(prefix=prefix))
        self._owner_pid = os.getpid()
        weakref.finalize(self, _remove_own, self.path, self._owner_pid)

    def remove(self) -> None:
        _remove_own(self.path, self._owner_pid)


def _remove_own(path: Path, owner_pid: int) -> None:
    if os.getpid() == owner_pid:
        shutil.rmtree(path, ignore_errors=True)
