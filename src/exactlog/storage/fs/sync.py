"""The system calls that make writes durable, on Linux and on macOS.

On macOS, `fsync` leaves the data in the drive's volatile cache and Python has no `os.fdatasync`. Only
`fcntl(F_FULLFSYNC)` makes a write survive a power cut there.
"""

import ctypes
import errno
import fcntl
import os
from typing import Final

from exactlog.storage.fs.interrupts import raise_if_interrupt

_libc = ctypes.CDLL(None, use_errno=True)
_SYNC_VOLUME_FULLSYNC: Final = 0x01  # from <unistd.h> on macOS
_SYNC_VOLUME_WAIT: Final = 0x02
_NOT_IMPLEMENTED: Final = frozenset({errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL})


class SyncFailedError(OSError):
    """A sync failed, or the state on disk is otherwise unknown. The caller must stop writing and must not retry."""


def sync_descriptor(descriptor: int, *, data_only: bool = False) -> None:
    """Make a file, or the entries of a directory, durable.

    Args:
        data_only: allow skipping metadata that is not needed to read the data, such as the modification time.

    Raises:
        SyncFailedError: their durability is unknown.
    """
    try:
        _sync_descriptor(descriptor, data_only=data_only)
    except OSError as error:
        raise_if_interrupt(error)
        raise SyncFailedError(*error.args) from error


def _sync_descriptor(descriptor: int, *, data_only: bool) -> None:
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            # Some network file systems lack F_FULLFSYNC. Any other error must not be retried with fsync, which
            # could report success after the kernel has dropped the pages that it failed to write.
            if error.errno not in _NOT_IMPLEMENTED:
                raise
            os.fsync(descriptor)
    elif data_only and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def sync_volume(descriptor: int, path: str) -> None:
    """Make everything durable on the file system that holds the open directory `path`. Raises `SyncFailedError`."""
    if hasattr(_libc, "syncfs"):  # Linux
        result = _libc.syncfs(descriptor)
    elif hasattr(_libc, "fsync_volume_np"):  # macOS, where sync() may return before the writes finish
        result = _libc.fsync_volume_np(descriptor, _SYNC_VOLUME_FULLSYNC | _SYNC_VOLUME_WAIT)
    else:
        os.sync()
        sync_descriptor(descriptor)
        return
    if result:
        number = result if result > 0 else ctypes.get_errno()  # fsync_volume_np returns the error number
        raise SyncFailedError(number, os.strerror(number), path)
