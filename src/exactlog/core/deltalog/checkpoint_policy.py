"""Decides when to write a checkpoint.

A checkpoint shortens replay at the next startup, but costs a file as large as the table state. One is due every few
versions (10 by default). A due checkpoint is skipped if it would save little: the previous one is recent, or is larger
than the commits written since.
"""

import msgspec

from exactlog.core.deltalog.wrong_times import is_ahead
from exactlog.core.model.ids import DeltaVersion, TimestampMs


class LastCheckpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The write time and size of a partition's newest checkpoint."""

    written_ms: TimestampMs
    size_bytes: int


def is_checkpoint_due(version: DeltaVersion, *, interval: int) -> bool:
    """Return whether a checkpoint is due, which the commit records as `checkpoint_hint`.

    `interval` is `delta.checkpoint.interval` and must be at least 1.
    """
    return version % interval == 0


def decide_checkpoint(
    version: DeltaVersion,
    *,
    interval: int,
    min_interval_ms: int,
    last: LastCheckpoint | None,
    commit_bytes_since: int,
    now_ms: TimestampMs,
) -> bool:
    """Return whether to write a checkpoint of the version just committed.

    Args:
        interval: `delta.checkpoint.interval`, in versions.
        min_interval_ms: `delta.checkpoint.min.interval.ms`. If it is 0, every due checkpoint is written.
        last: the newest checkpoint, if any.
        commit_bytes_since: the total size of the commit files since the last checkpoint, including this version.
    """
    if not is_checkpoint_due(version, interval=interval):
        return False
    if min_interval_ms == 0 or last is None:
        return True
    is_recent = now_ms - last.written_ms < min_interval_ms and not is_ahead(last.written_ms, now_ms=now_ms)
    return not is_recent and commit_bytes_since >= last.size_bytes
