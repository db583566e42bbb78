"""Keeps writers away from a data directory after a failed sync, until the file system has been mounted again.

After a failed sync the kernel can go on showing bytes and names that never reached the disk, and it does not try to
write them again. A broker that started now would acknowledge new writes on top of them, and a later power cut would
lose both. So the broker leaves a marker that names the current boot. The marker is not synced, because it matters only
for as long as that page cache lives.
"""

import logging
from contextlib import suppress
from pathlib import Path
from typing import Final

from exactlog.core.model.errors import UnsafeDiskError
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt

_logger = logging.getLogger(__name__)

LOCK_NAME: Final = "lock"
MARKER_PREFIX: Final = "sync-failed-"
"""The boot id is part of the name, because a full disk may take a new name but no content."""

_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_UNKNOWN_BOOT: Final = "unknown"


def read_boot_id() -> str | None:
    """Return the id of the machine's current boot, or None if the operating system has none in /proc (macOS)."""
    try:
        return _BOOT_ID.read_text().strip()
    except OSError as error:
        raise_if_interrupt(error)
        return None


def record_sync_failure(filesystem: Filesystem, root: str, reason: str) -> str:
    """Leave the marker, and return the advice for the operator. This does not raise."""
    marker = MARKER_PREFIX + (read_boot_id() or _UNKNOWN_BOOT)
    path = f"{root}/{marker}"
    try:
        file = filesystem.open(path, create=True)
    except OSError:
        path = f"{root}/{LOCK_NAME}"  # it exists, so overwriting its first block needs no space
        try:
            filesystem.open(path).write_at((f"{marker}\n".encode(),), 0)
        except OSError as error:
            _logger.critical("cannot mark %s, so nothing prevents a restart before a remount: %s", root, error)
            return "Check the disk. Then reboot the machine or remount the file system, before you start the broker."
    else:
        with suppress(OSError):
            file.write_at((f"{reason}\n".encode(errors="replace"),), 0)
    return _advice(path)


def check_no_sync_failure(filesystem: Filesystem, root: str) -> None:
    """Raise `UnsafeDiskError` if a sync has failed in the directory since the machine booted. Remove older markers."""
    if not filesystem.exists(root):
        return
    markers = {f"{root}/{name}": name for name in filesystem.list_names(root) if name.startswith(MARKER_PREFIX)}
    lock = f"{root}/{LOCK_NAME}"
    if filesystem.exists(lock) and (text := filesystem.read_file(lock).decode(errors="replace")).startswith(
        MARKER_PREFIX
    ):
        markers[lock] = text.partition("\n")[0]
    boot_id = read_boot_id()
    for path, marker in markers.items():
        if boot_id is None or marker.removeprefix(MARKER_PREFIX) in (boot_id, _UNKNOWN_BOOT):
            raise UnsafeDiskError(
                f"a sync failed in {root}, and writing there again before a remount could lose acknowledged records",
                hint=_advice(path),
            )
        if path != lock:
            filesystem.remove(path)


def _advice(path: str) -> str:
    confirm = f"unmount and mount the file system, and confirm that by deleting {path}."
    return f"Check the disk. Then {confirm}" if read_boot_id() is None else f"Check the disk. Then reboot, or {confirm}"
