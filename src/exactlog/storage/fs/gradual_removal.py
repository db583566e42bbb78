"""Removes a large file's name immediately, and frees its blocks in small steps on a thread.

On a file system that is mounted with `discard`, freeing a gigabyte in one call delays every sync by hundreds of
milliseconds. Shortening a file destroys data that a plain removal leaves readable, so it requires all of these:

- The removal is durable. Otherwise a power cut could bring back a part of the file.
- The file has no other name, such as a copy made with hard links.
- No reader has it open. Only Linux can report that, by granting a write lease.

In every other case, and when the process ends, the file is closed and the kernel frees it as usual.
"""

import fcntl
import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.fs.sync import SyncFailedError

_logger = logging.getLogger(__name__)

LARGE_BYTES: Final = 32 * 1024 * 1024
THREAD_NAME: Final = "exactlog-removal"

_STEP_BYTES: Final = 2 * 1024 * 1024
_PAUSE_S: Final = 0.02
_FREE_SHARE_MIN: Final = 0.1  # On a fuller disk, the space matters more than the latency.
_FILES_MAX: Final = 8  # More files are freed immediately, so that removal keeps up with any rate of writes.

_slots = threading.BoundedSemaphore(_FILES_MAX)
_one_at_a_time = threading.Lock()


def remove_gradually(path: str, sync_directory: Callable[[str], None]) -> None:
    """Remove a file. Raises as `os.unlink` does, or `SyncFailedError`."""
    descriptor = _open_if_large(path)
    if descriptor is None:
        os.unlink(path)
        return
    is_handed_over = False
    try:
        os.unlink(path)
        try:
            sync_directory(path.rpartition("/")[0] or ".")
        except OSError as error:
            raise_if_interrupt(error)
            raise SyncFailedError(*error.args) from error
        is_handed_over = _start_freeing(descriptor, path)
    finally:
        if not is_handed_over:
            os.close(descriptor)


def _open_if_large(path: str) -> int | None:
    try:
        return os.open(path, os.O_WRONLY | os.O_NOFOLLOW) if os.lstat(path).st_size >= LARGE_BYTES else None
    except OSError as error:  # A removal needs neither a descriptor nor write access, and reports its own errors.
        raise_if_interrupt(error)
        return None


def _start_freeing(descriptor: int, path: str) -> bool:
    if not _slots.acquire(blocking=False):
        return False
    try:
        threading.Thread(target=_free, args=(descriptor, path), name=THREAD_NAME, daemon=True).start()
    except RuntimeError:  # The process is ending, or may not have more threads.
        _slots.release()
        return False
    return True


def _free(descriptor: int, path: str) -> None:
    pause = threading.Event()  # Users' tests mock `time.sleep`.
    try:
        with _one_at_a_time:
            for size in reversed(range(0, os.fstat(descriptor).st_size, _STEP_BYTES)):
                pause.wait(_PAUSE_S)
                if not _is_last_reference(descriptor) or _is_disk_short(descriptor):
                    break
                os.ftruncate(descriptor, size)
                os.fsync(descriptor)  # A file system with a journal would otherwise discard many steps together.
    except OSError as error:
        _logger.debug("cannot free %s in steps, so it is freed whole: %s", path, error)
    finally:
        os.close(descriptor)
        _slots.release()


def _is_last_reference(descriptor: int) -> bool:
    has_lease = False
    if sys.platform == "linux":
        # The kernel signals the holder of a lease if the file is opened, and its default signal would end the process.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        with suppress(BlockingIOError):  # The file is open elsewhere.
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
            fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_UNLCK)
            has_lease = True
    return has_lease and os.fstat(descriptor).st_nlink == 0


def _is_disk_short(descriptor: int) -> bool:
    disk = os.fstatvfs(descriptor)
    return disk.f_bavail < disk.f_blocks * _FREE_SHARE_MIN
