"""Keeps producers from using the last free bytes and inodes of the data directory's disk.

Deleting records, committing an offset and starting a broker all write before anything is freed. So a disk that
producers had filled completely could never be freed again.
"""

import logging
import math
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

_logger = logging.getLogger(__name__)

_SCALED_BYTES_MIN: Final = 16 * 1024**2
_SCALED_BYTES_MAX: Final = 1024**3
_TIGHT_BYTES: Final = 128 * 1024**2  # a file of the commit journal, and two segments of each coordinator
_RESERVE_INODES_MAX: Final = 10_000
_MEASUREMENTS_PER_RESERVE: Final = 16
COPIES: Final = 2  # a batch is written to its segment, and to the commit journal or the replication log
_NEVER: Final = 2**60

FULL_DISK_HINT: Final = (
    "A topic keeps its records until you set a retention (retention.ms or retention.bytes). Set one, delete topics or "
    "records, or enlarge the disk. To keep old records, move them elsewhere with `exactlog topic trim --archive`. See "
    "'Full disk' in docs/operations.md."
)
BURST_REASON: Final = "The disk is nearly full, and the writes in progress need its free space. Retry the batch."


def scaled_reserve(disk_bytes: int) -> int:
    """Return a twentieth of a disk, between 16 MiB and 1 GiB, but never more than a quarter of it."""
    wanted = max(disk_bytes // 20, _SCALED_BYTES_MIN)
    return min(wanted, _SCALED_BYTES_MAX, disk_bytes // 4)


class DiskReserve:
    """The free space of one disk, as last measured.

    Args:
        directory: None if the data is not on a disk. Such a reserve is never short.
        configured_bytes: the size of the reserve, or -1 to scale it to the disk.

    Attributes:
        shortage: why producers are rejected, or None.
        pending_bytes: returns the size of the batches that are accepted, but not yet written.
    """

    def __init__(self, directory: Path | None = None, configured_bytes: int = -1) -> None:
        self._directory = directory
        self._configured_bytes = configured_bytes
        self._bytes_until_measurement = _NEVER
        self._room_bytes = _NEVER
        self.reserve_bytes = 0
        self.free_bytes: int | None = None
        self._reserve_inodes = 0
        self._free_inodes = 0
        self.shortage: str | None = None
        self.pending_bytes: Callable[[], int] = lambda: 0

    @property
    def is_tight(self) -> bool:
        """Whether the broker's own logs could fill the disk if they freed their old files at the usual pace."""
        return self.free_bytes is not None and self.free_bytes < _TIGHT_BYTES

    @property
    def is_nearly_used_up(self) -> bool:
        """Whether less than a quarter of the reserve is left."""
        if self._free_inodes < self._reserve_inodes // 4:
            return True
        return self.free_bytes is not None and self.free_bytes < self.reserve_bytes // 4

    @property
    def shortfall_bytes(self) -> float:
        """The bytes of hints to delete, so that writes do not reach the reserve before the next deletion."""
        if self.shortage is not None:
            return math.inf
        margin = min(self.reserve_bytes, _SCALED_BYTES_MAX)
        return max(0, margin - self._room_bytes)

    def admit(self, batch_bytes: int) -> str | None:
        """Count a producer's batch, and return why it must be rejected, or None.

        This measures too, because producers could fill a small disk between two timers.
        """
        self._bytes_until_measurement -= batch_bytes
        if self._bytes_until_measurement < 0:
            self.measure()
        if self.shortage is None and COPIES * self.pending_bytes() > self._room_bytes:
            return BURST_REASON
        return self.shortage

    def measure(self) -> None:
        """Update the attributes. The owner calls this periodically, because other programs use the disk too."""
        if self._directory is None:
            return
        try:
            usage = shutil.disk_usage(self._directory)
            inodes = os.statvfs(self._directory)
        except OSError as error:  # writes report a directory that is missing or broken
            _logger.debug("cannot measure the free space of %s: %s", self._directory, error)
            return
        reserve = self._configured_bytes
        if reserve < 0:
            reserve = scaled_reserve(usage.total)
        self.reserve_bytes = reserve
        self.free_bytes = usage.free
        self._bytes_until_measurement = reserve // _MEASUREMENTS_PER_RESERVE or _NEVER
        self._room_bytes = usage.free - reserve if reserve else _NEVER
        # A file system without a limit reports 0 inodes.
        self._reserve_inodes = min(inodes.f_files // 20, _RESERVE_INODES_MAX) if reserve else 0
        self._free_inodes = inodes.f_favail
        room_inodes = self._free_inodes - self._reserve_inodes if self._reserve_inodes else _NEVER
        has_margin = self._room_bytes >= reserve // 8 and room_inodes >= self._reserve_inodes // 8  # against flapping
        if self.shortage is None and self._room_bytes < 0:
            self.shortage = f"The disk is full, apart from {reserve} bytes (disk.reserve.bytes). {FULL_DISK_HINT}"
            _logger.warning("%s: %s", self._directory, self.shortage)
        elif self.shortage is None and room_inodes < 0:
            self.shortage = f"The disk has fewer than {self._reserve_inodes} free inodes. {FULL_DISK_HINT}"
            _logger.warning("%s: %s", self._directory, self.shortage)
        elif self.shortage is not None and has_margin:
            self.shortage = None
            _logger.warning("%s: the disk has room again, with %d bytes free", self._directory, usage.free)
