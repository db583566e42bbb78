"""Atomic writes of small files: a reader sees the whole file or no file.

The content is written under a temporary name (starting with `.`), synced, and only then given its final name. A crash
leaves at most a temporary file, which recovery deletes. With `durable=False` nothing is synced (flush modes `interval`
and `none`).
"""

from contextlib import suppress

from exactlog.core.deltalog.log_path import print_temporary_name
from exactlog.storage.fault_points import (
    PUBLISH_AFTER_DIRECTORY_SYNC,
    PUBLISH_AFTER_LINK,
    PUBLISH_AFTER_UNLINK,
    PUBLISH_AFTER_WRITE,
    PUBLISH_BEFORE_LINK,
    RenamePoints,
)
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.fs.sync import SyncFailedError as SyncFailedError  # noqa: PLC0414  exported


def publish_new(filesystem: Filesystem, directory: str, name: str, content: bytes, *, durable: bool) -> None:
    """Create a file atomically and exclusively, using `link()`. Delta commits are published this way.

    Raises:
        FileExistsError: the name is taken; nothing was changed.
        SyncFailedError: the file may or may not exist after a crash.
        OSError: the file could not be written; nothing was changed.
    """
    write_temporary(filesystem, directory, name, content, durable=durable)
    publish_temporary(filesystem, directory, name, durable=durable)


def write_temporary(filesystem: Filesystem, directory: str, name: str, content: bytes, *, durable: bool) -> None:
    """Write `content` to the temporary file for `name`. This is the first half of `publish_new`.

    Raises:
        SyncFailedError: a partial temporary file may remain.
        OSError: the file could not be written; nothing was changed.
    """
    _, file = _write_temporary(filesystem, directory, name, content)
    PUBLISH_AFTER_WRITE.reach()
    if durable:
        sync_file(file)


def publish_temporary(filesystem: Filesystem, directory: str, name: str, *, durable: bool) -> None:
    """Link the temporary file to `name` and remove it. This is the second half of `publish_new`, with its errors."""
    temporary = f"{directory}/{print_temporary_name(name)}"
    try:
        PUBLISH_BEFORE_LINK.reach()
        filesystem.link(temporary, f"{directory}/{name}")
    except OSError as error:
        raise_if_interrupt(error)
        _remove_temporary(filesystem, temporary)
        raise
    PUBLISH_AFTER_LINK.reach()
    _remove_temporary(filesystem, temporary)
    PUBLISH_AFTER_UNLINK.reach()
    if durable:
        _sync_published(filesystem, directory, name)
        PUBLISH_AFTER_DIRECTORY_SYNC.reach()


def publish_again(filesystem: Filesystem, directory: str, name: str) -> None:
    """Write a published file and its name again, durably. Recovery does so if the file's temporary name still exists.

    A second sync would not be enough, because the kernel does not retry a write whose sync has failed.
    """
    temporary, file = _write_temporary(filesystem, directory, name, filesystem.read_file(f"{directory}/{name}"))
    sync_file(file)
    filesystem.rename(temporary, f"{directory}/{name}")
    _sync_published(filesystem, directory, name)


def _sync_published(filesystem: Filesystem, directory: str, name: str) -> None:
    try:
        sync_names(filesystem, directory)
    except SyncFailedError:
        with suppress(OSError):  # the failed sync is the error to report
            filesystem.link(f"{directory}/{name}", f"{directory}/{print_temporary_name(name)}")  # see `publish_again`
        raise


def replace(
    filesystem: Filesystem,
    directory: str,
    name: str,
    content: bytes,
    *,
    durable: bool,
    points: RenamePoints | None = None,
) -> None:
    """Create or overwrite a file atomically. Raises `SyncFailedError` and `OSError` as `publish_new` does.

    Args:
        points: the fault points before and after the rename, if any.
    """
    temporary, file = _write_temporary(filesystem, directory, name, content)
    if durable:
        sync_file(file)
    try:
        if points is not None:
            points.before.reach()
        filesystem.rename(temporary, f"{directory}/{name}")
    except OSError:
        _remove_temporary(filesystem, temporary)
        raise
    if points is not None:
        points.after.reach()
    if durable:
        sync_names(filesystem, directory)


def sync_file(file: File) -> None:
    """Make a file's data and metadata durable.

    Raises:
        SyncFailedError: their durability is unknown.
    """
    try:
        file.sync()
    except OSError as error:
        raise_if_interrupt(error)
        raise SyncFailedError(*error.args) from error


def sync_data(file: File) -> None:
    """Make a file's data and size durable. Raises as `sync_file` does."""
    try:
        file.sync_data()
    except OSError as error:
        raise_if_interrupt(error)
        raise SyncFailedError(*error.args) from error


def sync_names(filesystem: Filesystem, directory: str) -> None:
    """Make a directory's entries durable.

    Raises:
        SyncFailedError: their durability is unknown.
    """
    try:
        filesystem.sync_directory(directory)
    except OSError as error:
        raise_if_interrupt(error)
        raise SyncFailedError(*error.args) from error


def discard_temporary(filesystem: Filesystem, directory: str, name: str) -> None:
    """Remove the temporary file for `name`, if it exists.

    Raises:
        SyncFailedError: the file may still exist.
    """
    _remove_temporary(filesystem, f"{directory}/{print_temporary_name(name)}")


def remove_tree(filesystem: Filesystem, directory: str) -> None:
    """Remove a directory recursively."""
    for name in filesystem.list_names(directory):
        path = f"{directory}/{name}"
        try:
            filesystem.remove(path)
        except IsADirectoryError, FileNotFoundError, PermissionError:
            remove_tree(filesystem, path)
    filesystem.remove_directory(directory)


def _write_temporary(filesystem: Filesystem, directory: str, name: str, content: bytes) -> tuple[str, File]:
    """Write the temporary file for `name`, and return its path and the open file."""
    temporary = f"{directory}/{print_temporary_name(name)}"
    try:
        file = _open_empty(filesystem, temporary)
        file.write_at((content,), 0)
    except OSError:  # usually a full disk, so free the space that the partial file takes
        _remove_temporary(filesystem, temporary)
        raise
    return temporary, file


def _open_empty(filesystem: Filesystem, path: str) -> File:
    try:
        return filesystem.open(path, create=True, exclusive=True)
    # Left by an interrupted write. It may already be linked to its final name, so do not truncate it.
    except FileExistsError:
        filesystem.remove(path)
        return filesystem.open(path, create=True, exclusive=True)


def _remove_temporary(filesystem: Filesystem, temporary: str) -> None:
    try:
        filesystem.remove(temporary)
    except FileNotFoundError:
        pass  # the write failed before it created the file
    except OSError as error:
        raise_if_interrupt(error)
        raise SyncFailedError(*error.args) from error
