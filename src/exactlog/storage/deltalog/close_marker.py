"""Records a partition's newest version when its writer closes cleanly, so that deleted commit files are noticed.

Without the marker, the records of deleted newest commits look like a write that a crash interrupted, and recovery
truncates them. The marker is only a lower bound, so it stays valid while later writers append or crash. It is an empty
file that is never synced: a power cut can only bring back an earlier marker.
"""

import logging
from typing import Final

from exactlog.core.deltalog.log_path import CloseMarker, parse_close_marker, print_close_marker
from exactlog.core.model.errors import DamageError
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt

_logger = logging.getLogger(__name__)

WITHOUT_NEWEST_COMMITS: Final = (
    "restore a whole backup into a new directory and serve that; as a last resort, delete the partition's "
    "`closed-at-*` file, which discards those versions and can leave only part of their transactions"
)
RESTORE_NEWEST_COMMITS: Final = f"{REPAIR_FROM_BACKUP}; if that fails, {WITHOUT_NEWEST_COMMITS}"


def find_close_marker(filesystem: Filesystem, directory: str) -> CloseMarker | None:
    """Return a partition's marker. Call this before listing the delta log, because a writer may close meanwhile."""
    try:
        names = filesystem.list_names(directory)
    except FileNotFoundError, NotADirectoryError:
        return None  # the caller reports the missing delta log
    return max(filter(None, map(parse_close_marker, names)), default=None)


def write_close_marker(filesystem: Filesystem, directory: str, marker: CloseMarker) -> None:
    """Record a durable version. A failure is only logged, because it affects no data."""
    path = f"{directory}/{print_close_marker(marker)}"
    try:
        previous = find_close_marker(filesystem, directory)
        if previous is None:
            filesystem.open(path, create=True)
        elif previous != marker and previous.version <= marker.version:
            filesystem.rename(f"{directory}/{print_close_marker(previous)}", path)
    except OSError as error:
        raise_if_interrupt(error)
        _logger.warning("cannot record that %s was closed at version %d: %s", directory, marker.version, error)


def describe_missing_commits(marker: CloseMarker | None, newest_version: int) -> str | None:
    """Describe the versions that are missing after the newest one that exists, or return None if none is."""
    if marker is None or marker.version <= newest_version:
        return None
    return (
        f"the commit files after version {newest_version} are missing, "
        f"though the partition was closed at version {marker.version}"
    )


def require_newest_commits(marker: CloseMarker | None, newest_version: int, *, name: str) -> None:
    """Raise `DamageError` if the delta log of the partition `name` ends before its marker."""
    if (missing := describe_missing_commits(marker, newest_version)) is not None:
        raise DamageError(f"{name}: {missing}", hint=RESTORE_NEWEST_COMMITS, needs_backup=True)
