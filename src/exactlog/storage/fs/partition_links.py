"""Finds the data directory of a partition that is reached through a symbolic link.

That directory has the lock and the commit journal. A link can lead into it from outside, or out of it to another disk.
"""

from pathlib import Path

from exactlog.core.deltalog.log_path import CATALOG_NAME, parse_partition_directory_name


def resolve_log_path(path: Path) -> Path:
    """Resolve the path of a data directory or a partition. A partition's parent is then its data directory."""
    return path.parent.resolve() / path.name if _is_brokers_partition(path) else path.resolve()


def is_outside_link(path: Path) -> bool:
    """Return whether a path is a link to a broker's partition from outside its data directory."""
    return path.is_symlink() and not _is_brokers_partition(path) and _is_brokers_partition(path.resolve())


def outside_links(directory: Path) -> list[Path]:
    """Return the partitions in a directory that are links into the data directory of a broker."""
    return [] if (directory / CATALOG_NAME).exists() else sorted(filter(is_outside_link, directory.glob("topic*")))


def _is_brokers_partition(path: Path) -> bool:
    return parse_partition_directory_name(path.name) is not None and (path.parent / CATALOG_NAME).exists()
