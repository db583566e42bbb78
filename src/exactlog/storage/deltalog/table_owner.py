"""Finds the topic that a partition directory belongs to."""

from contextlib import suppress
from uuid import UUID

from msgspec import UNSET

from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.fs.filesystem import Filesystem

CREATION = DeltaVersion(0)


def find_owner(filesystem: Filesystem, directory: str) -> UUID | None:
    """Return the topic id recorded in a partition's directory, or None if it cannot be read."""
    with suppress(DamageError, OSError):
        delta_log = DeltaLogFiles(filesystem, directory)
        with suppress(DamageError):
            metadata = delta_log.read_commit(CREATION)[0].commit.metadata
            if metadata is not UNSET:
                return metadata.topic_id
        found = delta_log.newest_checkpoint()
        if found is not None:
            return found.metadata.topic_id
    return None
