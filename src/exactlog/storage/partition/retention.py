"""Decides which old segments to remove, and deletes their files when that is safe.

Retention and DeleteRecords move the log start. The same version has a `remove` operation for each segment entirely
below it. The files are kept for `file.delete.delay.ms`, for readers that still use them, and until two durable
checkpoints include that version. If the newer checkpoint turns out to be corrupt, recovery must be able to rebuild the
table and producer state from the older one without the deleted data.
"""

import logging
from collections import deque
from collections.abc import Mapping, Sequence

from msgspec import Struct

from exactlog.core.log.retention import Retention
from exactlog.storage.fault_points import REMOVAL_AFTER_UNLINK, REMOVAL_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import sync_names
from exactlog.storage.fs.background import Lane
from exactlog.storage.segments.segment import Segment, SegmentFiles

_logger = logging.getLogger(__name__)

CHECKPOINTS_NEEDED = 2


def find_retained_start(
    segments: Sequence[Segment],
    retention: Retention,
    *,
    now_ms: int,
    written_ms: Mapping[str, int] | None = None,
    holds: Sequence[tuple[int, int]] = (),
) -> int | None:
    """Return the log start that retention requires, or None if no segment is to be removed.

    A segment expires with its newest record. A segment without timestamps never expires.

    Args:
        written_ms: the times that replace wrong timestamps, by segment name.
        holds: offsets, each with the earliest time at which the records from there on count as written.
    """

    def is_expired(index: int) -> bool:
        return retention.ms is not None and _is_older(segments[index], now_ms - retention.ms, written_ms, holds)

    count = retention.count_removable([segment.size for segment in segments], is_expired)
    return segments[count - 1].next_offset if count else None


def _is_older(
    segment: Segment, time_ms: int, written_ms: Mapping[str, int] | None, holds: Sequence[tuple[int, int]]
) -> bool:
    if any(offset < segment.next_offset and held_ms >= time_ms for offset, held_ms in holds):
        return False
    if written_ms and segment.name in written_ms:
        return written_ms[segment.name] < time_ms
    # The first comparison needs no read.
    return segment.max_timestamp < time_ms and 0 <= segment.retention_timestamp() < time_ms


class RemovedSegments(Struct, frozen=True):
    """The segments that one version removed from the table, and that version's `find_intact_start`."""

    version: int
    removed_ms: int
    names: Sequence[str]
    intact_start: int


class RemovedFiles:
    """The queue of removed segments whose files are not deleted yet.

    Attributes:
        gone_offset: the original files of the records below this offset have been deleted or are being deleted.
    """

    def __init__(self, directory: str, files: SegmentFiles, background: Lane) -> None:
        self._directory = directory
        self._files = files
        self._background = background
        self._waiting: deque[RemovedSegments] = deque()
        self.gone_offset = 0

    def __bool__(self) -> bool:
        return bool(self._waiting)

    def add(self, removed: RemovedSegments) -> None:
        if removed.names:
            self._waiting.append(removed)
        elif not self._waiting:
            self.gone_offset = max(self.gone_offset, removed.intact_start)

    def removed_after(self, version: int) -> list[str]:
        """Return the queued segments that a later version removed."""
        return [name for removed in self._waiting if removed.version > version for name in removed.names]

    def due(self, *, now_ms: int, delay_ms: int | None) -> int | None:
        """Return the version that removed the oldest queued segments, or None if their delay has not passed."""
        # The difference is negative after the clock was set back, which must not keep the files for that long.
        if self._waiting and (delay_ms is None or abs(now_ms - self._waiting[0].removed_ms) >= delay_ms):
            return self._waiting[0].version
        return None

    def unlink_due(self) -> None:
        """Delete the oldest queued files in the background. If that fails, the next startup finds them again."""
        removed = self._waiting.popleft()
        self.gone_offset = max(self.gone_offset, removed.intact_start)

        def work() -> None:
            for name in removed.names:
                self._unlink(name)
            sync_names(self._files.filesystem, self._directory)

        self._background.submit(work, _ignore)

    def _unlink(self, segment_name: str) -> None:
        REMOVAL_BEFORE_UNLINK.reach()
        self._files.remove(self._directory, segment_name)
        REMOVAL_AFTER_UNLINK.reach()
        _logger.info("deleted removed segment %s/%s", self._directory, segment_name)


def _ignore(result: None) -> None:
    del result
