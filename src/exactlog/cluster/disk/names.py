"""Lists and removes the names in a member's data directory, as they are on its disk."""

from collections.abc import Container
from typing import Final

from exactlog.core.cluster.replication_log_format import PRIVATE_NAMES
from exactlog.core.model.volumes import LOST_AND_FOUND
from exactlog.storage.fs.atomic_write import remove_tree
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.spare_files import SPARE_DIRECTORY
from exactlog.storage.fs.sync_failure import MARKER_PREFIX

_OWN_PREFIXES: Final = (LOST_AND_FOUND, MARKER_PREFIX, SPARE_DIRECTORY)  # they describe one machine's file system


def is_directory(filesystem: Filesystem, path: str) -> bool:
    """Return whether an existing path is a directory.

    Raises:
        FileNotFoundError: the path does not exist.
    """
    try:
        filesystem.list_names(path)
    except NotADirectoryError:
        return False
    return True


def is_leftover(path: str) -> bool:
    """Return whether a path is the temporary file of a write that a crash interrupted."""
    name = path.rpartition("/")[2]
    return name.startswith(".") and name.endswith(".tmp")


def replicated_names(filesystem: Filesystem, root: str) -> list[str]:
    """Return the top-level names that all members share."""
    return sorted(
        name for name in set(filesystem.list_names(root)) - PRIVATE_NAMES if not name.startswith(_OWN_PREFIXES)
    )


def remove_path(filesystem: Filesystem, path: str) -> None:
    """Remove a file or a directory tree. A symbolic link is not followed."""
    try:
        filesystem.remove(path)
    except IsADirectoryError, FileNotFoundError, PermissionError:  # how `remove` can report a directory
        remove_tree(filesystem, path)


def remove_replicated_files(filesystem: Filesystem, root: str, *, keep: Container[str] = ()) -> None:
    """Remove everything in a data directory that all members share, apart from the top-level names in `keep`."""
    for name in replicated_names(filesystem, root):
        if name not in keep:
            remove_path(filesystem, f"{root}/{name}")
