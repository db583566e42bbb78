"""Counts the writes that fail in a data directory.

They are counted where they reach the operating system, because each caller has its own way to retry or skip one.
"""

import errno
from typing import Final
from weakref import WeakValueDictionary

from exactlog.core.model.metrics import Registry

_EXPECTED: Final = frozenset({errno.EEXIST, errno.ENOENT, errno.ENOTEMPTY})
"""Callers provoke these to find out whether a name exists."""


class WriteFailures:
    """Counts for one directory, for as long as the object is referenced."""

    def __init__(self, root: str, metrics: Registry) -> None:
        self.counter = metrics.counter("exactlog_write_failures_total", "Writes to the data directory that failed.")
        _by_root[root] = self


_by_root: Final[WeakValueDictionary[str, WriteFailures]] = WeakValueDictionary()


def count_failed_write(path: str, error: OSError) -> None:
    """Count a failure for the data directory that contains `path`, if there is one. Any thread may call this."""
    if error.errno in _EXPECTED:
        return
    while path := path.rpartition("/")[0]:
        if (failures := _by_root.get(path)) is not None:
            failures.counter.inc()
            return
