"""An LRU cache of open files, so that many partitions do not exhaust the process's file descriptors.

Eviction only drops the cache's reference. A file closes when its last user drops it, so a read or a sync on another
thread never uses a closed descriptor.
"""

from collections import OrderedDict

from exactlog.storage.fs.descriptor_limit import fit_file_cache
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.runtime import SYSTEM, Runtime


class OpenFiles:
    """A thread-safe cache of open files by path. Its size is also capped by the process's open-file limit."""

    def __init__(
        self, filesystem: Filesystem, *, files_max: int, read_only: bool = False, runtime: Runtime = SYSTEM
    ) -> None:
        self._filesystem = filesystem
        self._files_max = fit_file_cache(files_max)
        self._is_read_only = read_only
        self._files: OrderedDict[str, File] = OrderedDict()
        self._lock = runtime.lock()

    def get(self, path: str, *, create: bool = False) -> File:
        """Return the file at `path`, opening it if necessary. Raises `OSError` if it cannot be opened."""
        with self._lock:
            file = self._files.get(path)
            if file is None:
                file = self._files[path] = self._filesystem.open(path, create=create, read_only=self._is_read_only)
                if len(self._files) > self._files_max:
                    self._files.popitem(last=False)
            else:
                self._files.move_to_end(path)
            return file

    def forget(self, path: str) -> None:
        """Evict a file that is about to be removed or renamed."""
        with self._lock:
            self._files.pop(path, None)

    def forget_directory(self, directory: str) -> None:
        """Evict every file below a directory that is about to be removed or renamed."""
        prefix = directory + "/"
        with self._lock:
            for path in [path for path in self._files if path.startswith(prefix)]:
                del self._files[path]

    def __len__(self) -> int:
        return len(self._files)
