"""The exclusive lock on a data directory. The operating system releases it when the owning process dies."""

import json
import os
import socket
from pathlib import Path
from types import TracebackType
from typing import Self

from exactlog.core.deltalog.log_path import BACKUP_LABEL_NAME
from exactlog.core.model.errors import ConfigError, DirectoryLockedError
from exactlog.storage.fs.file_lock import FileLock
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.partition_links import outside_links
from exactlog.storage.fs.sync_failure import LOCK_NAME as LOCK_NAME  # noqa: PLC0414  exported
from exactlog.storage.fs.sync_failure import check_no_sync_failure

MEMBER_FILE = "cluster/member.json"
"""Marks the data directory of a cluster member."""
RESTORING_DIRECTORY = ".restoring"
"""Exists until a restore into the directory is complete."""


class DirectoryLock:
    """Holds a directory's `lock` file from construction until `release` or garbage collection.

    Args:
        allow_member: whether the directory may belong to a cluster member. Only replicated changes may be made there.
        is_restoring: whether the caller is a restore, which may replace an unfinished one.

    Raises:
        DirectoryLockedError: another process holds the lock. The error names that process.
        ConfigError: the directory belongs to a cluster member, or holds a backup, an unfinished restore, or a link to
            the partition of another data directory.
        UnsafeDiskError: a sync has failed there since the machine booted.
    """

    def __init__(self, directory: str, *, allow_member: bool = False, is_restoring: bool = False) -> None:
        if os.path.exists(f"{directory}/{BACKUP_LABEL_NAME}"):
            raise ConfigError(
                f"{directory} holds a backup, which is not a data directory",
                hint=f"Run `exactlog backup restore {directory} --data-dir NEW_DIRECTORY`.",
            )
        if links := outside_links(Path(directory)):
            raise ConfigError(
                f"{links[0]} is a link into another data directory, which a lock on {directory} would not protect",
                hint=f"Use {links[0].resolve().parent}, or remove the link.",
            )
        os.makedirs(directory, exist_ok=True)
        try:
            self._lock = FileLock(f"{directory}/{LOCK_NAME}", os.O_RDWR | os.O_CREAT)
        except BlockingIOError:
            owner = read_owner(directory)
            raise DirectoryLockedError(directory, owner_pid=owner.get("pid"), owner_host=owner.get("host")) from None
        try:
            _check_writable(directory, allow_member=allow_member, is_restoring=is_restoring)
            os.ftruncate(self._lock.descriptor, 0)
            owner_text = json.dumps({"pid": os.getpid(), "host": socket.gethostname()}) + "\n"
            os.pwrite(self._lock.descriptor, owner_text.encode(), 0)
        except BaseException:
            self.release()
            raise

    def release(self) -> None:
        """Release the lock. Idempotent. The file stays, because removing it would race with the next owner."""
        self._lock.release()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.release()


def _check_writable(directory: str, *, allow_member: bool, is_restoring: bool) -> None:
    if not allow_member and os.path.exists(f"{directory}/{MEMBER_FILE}"):
        raise ConfigError(
            f"data directory {directory} belongs to a cluster member, so only the cluster may change it",
            hint="Serve it with cluster.etcd set, or make it a single node again with `exactlog cluster detach`.",
        )
    if not is_restoring and os.path.exists(f"{directory}/{RESTORING_DIRECTORY}"):
        raise ConfigError(
            f"data directory {directory} holds a restore that was interrupted",
            hint="Empty the directory, and run `exactlog backup restore` again.",
        )
    check_no_sync_failure(OsFilesystem(), directory)


def read_owner(directory: str) -> dict[str, object]:
    """Return the `pid` and `host` of the directory's latest owner, or an empty dict if it never had one."""
    try:
        descriptor = os.open(f"{directory}/{LOCK_NAME}", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return {}
    try:
        return _read_owner(descriptor)
    finally:
        os.close(descriptor)


def _read_owner(descriptor: int) -> dict[str, object]:
    """Parse the lock file. It is empty until the owner has written to it."""
    try:
        owner = json.loads(os.pread(descriptor, 4096, 0) or b"{}")
    except ValueError:
        return {}
    return owner if isinstance(owner, dict) else {}
