"""Holds back a few inodes and blocks, so that a broker can start on a disk that has none left.

`DiskReserve` keeps only producers from filling the disk. It cannot stop other programs, and it does not see quotas.
"""

import asyncio
import errno
import logging
import os
import shutil
from pathlib import Path
from typing import Final

from exactlog.storage.fs.disk_reserve import FULL_DISK_HINT

_logger = logging.getLogger(__name__)

SPARE_DIRECTORY: Final = "spare-files"
_FILE_COUNT: Final = 64
_FILE_BYTES: Final = 8 * 1024
_PROBE_COUNT: Final = 16
_AMPLE_COUNT: Final = 4 * _FILE_COUNT
_RETRY_S: Final = 10


def release_if_exhausted(root: Path) -> None:
    """Delete the spare files unless the disk can take a few more."""
    spare = root / SPARE_DIRECTORY
    try:
        _probe(spare, _PROBE_COUNT)
    except OSError as error:  # Either there are no spare files, or the startup reports the other errors.
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            _logger.warning("%s: %s, so the broker uses its spare files. %s", root, error.strerror, FULL_DISK_HINT)
            shutil.rmtree(spare, ignore_errors=True)


def keep_replenished(root: Path) -> None:
    """Create the spare files now or, on the running event loop, as soon as the disk has room again."""
    if not _replenish(root):
        asyncio.get_running_loop().call_later(_RETRY_S, keep_replenished, root)


def _replenish(root: Path) -> bool:
    """Create the spare files if the disk has ample room. Return whether they exist."""
    spare = root / SPARE_DIRECTORY
    try:
        if (spare / str(_FILE_COUNT - 1)).exists():
            return True
        disk = os.statvfs(root)
        if disk.f_bavail * disk.f_frsize < _AMPLE_COUNT * _FILE_BYTES or (
            disk.f_files and disk.f_favail < _AMPLE_COUNT
        ):
            return False
        _fill(spare, _FILE_COUNT)
        _probe(spare, _FILE_COUNT)  # for a quota
    except OSError as error:
        _logger.info("cannot create the spare files in %s yet: %s", root, error)
        shutil.rmtree(spare, ignore_errors=True)
        return False
    return True


def _probe(spare: Path, count: int) -> None:
    try:
        _fill(spare / "probe", count)
    finally:
        shutil.rmtree(spare / "probe", ignore_errors=True)


def _fill(directory: Path, count: int) -> None:
    directory.mkdir(exist_ok=True)
    for number in range(count):
        (directory / str(number)).write_bytes(bytes(_FILE_BYTES))
