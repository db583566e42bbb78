"""Writes a pack of delta commits atomically, without holding all of it in memory."""

from collections.abc import Iterable

from exactlog.core.deltalog.log_path import CompactedName, print_compacted_name, print_temporary_name
from exactlog.core.model.errors import DamageError
from exactlog.storage.fault_points import PACK_AFTER_RENAME, PACK_BEFORE_RENAME
from exactlog.storage.fs.atomic_write import SyncFailedError, discard_temporary, sync_file, sync_names
from exactlog.storage.fs.filesystem import File, Filesystem

_WRITE_BYTES = 1024 * 1024


def print_pack_name(pack: CompactedName) -> str:
    """Return a pack's file name."""
    return print_compacted_name(first_version=pack.first_version, last_version=pack.last_version)


def publish_pack(filesystem: Filesystem, directory: str, pack: CompactedName, lines: Iterable[bytes]) -> None:
    """Write `lines` as a new pack. The pack is durable when this returns.

    Args:
        lines: consumed lazily. If they raise `OSError` or `DamageError`, no file is left behind.

    Raises:
        FileExistsError: the pack already exists; nothing was changed.
        SyncFailedError: the pack may or may not exist after a crash.
        OSError: the file could not be written; nothing was changed.
    """
    name = print_pack_name(pack)
    temporary = f"{directory}/{print_temporary_name(name)}"
    try:
        file = filesystem.open(temporary, create=True)
        file.truncate(0)
        _write(file, lines)
        sync_file(file)
        PACK_BEFORE_RENAME.reach()
        filesystem.link(temporary, f"{directory}/{name}")
    except SyncFailedError:
        raise
    except OSError, DamageError:
        discard_temporary(filesystem, directory, name)
        raise
    PACK_AFTER_RENAME.reach()
    discard_temporary(filesystem, directory, name)
    sync_names(filesystem, directory)


def _write(file: File, lines: Iterable[bytes]) -> None:
    position, size = 0, 0
    buffered: list[bytes] = []
    for line in lines:
        buffered.append(line)
        size += len(line)
        if size >= _WRITE_BYTES:
            file.write_at(buffered, position)
            position, size, buffered = position + size, 0, []
    if buffered:
        file.write_at(buffered, position)
