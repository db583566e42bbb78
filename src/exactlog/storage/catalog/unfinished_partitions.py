"""Finds the partitions that a cluster member has only begun to create, so that readers of its directory skip them.

A single broker renames a complete partition into place. A member creates the files one by one, so a kill can leave a
directory without its first version.
"""

import sqlite3
from contextlib import suppress
from typing import Final

from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, print_partition_directory_name
from exactlog.storage.catalog.catalog import CATALOG_NAME, open_catalog_copy
from exactlog.storage.fs.directory_lock import MEMBER_FILE
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt

_UNFINISHED_RANGES: Final = """
SELECT name, 0, partitions FROM topics WHERE state != 'live'
UNION ALL
SELECT name, topics.partitions, partition_plans.partitions FROM topics JOIN partition_plans ON id = topic_id
"""


def find_unfinished_partitions(filesystem: Filesystem, root: str) -> set[str]:
    """Return the directory names of a member's partitions that are not live and have no records."""
    if not filesystem.exists(f"{root}/{MEMBER_FILE}"):
        return set()
    try:
        with open_catalog_copy(filesystem.read_file(f"{root}/{CATALOG_NAME}")) as connection:
            ranges = connection.execute(_UNFINISHED_RANGES).fetchall()
    except (OSError, sqlite3.Error, MemoryError) as error:
        raise_if_interrupt(error)
        # Readers need no catalog, and verification reports a damaged one.
        return set()
    found = set()
    for topic, start, stop in ranges:
        for index in range(start, stop):
            name = print_partition_directory_name(topic, index)
            with suppress(FileNotFoundError):
                if set(filesystem.list_names(f"{root}/{name}")) <= {DELTA_LOG_DIRECTORY}:
                    found.add(name)
    return found
