"""The metrics of rounds (group commits) and publications."""

from collections.abc import Iterable, Sequence

from exactlog.core.model.metrics import Registry
from exactlog.storage.engines.port import PartitionWrite, PublishFailed, Stored, WriteFailed, WriteOutcome

_ROUND_SIZE_BOUNDS = [4.0**exponent for exponent in range(5, 14)]  # 1 KiB to 64 MiB
_SYNC_SECONDS_BOUNDS = [0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.5, 2.0]


class RoundMetrics:
    def __init__(self, metrics: Registry) -> None:
        self._rounds = metrics.counter("exactlog_rounds_total", "Group commits, including failed ones.")
        self._failed_rounds = metrics.counter(
            "exactlog_rounds_refused_total", "Group commits in which a write failed, usually on a full disk."
        )
        self._round_bytes = metrics.counter("exactlog_round_bytes_total", "Record bytes written by group commits.")
        self._round_sizes = metrics.histogram(
            "exactlog_round_size_bytes", "Record bytes in one group commit.", bounds=_ROUND_SIZE_BOUNDS
        )
        self._sync_times = metrics.histogram(
            "exactlog_fsync_seconds",
            "Duration of one sync of a segment or of the commit journal.",
            bounds=_SYNC_SECONDS_BOUNDS,
        )
        self._versions = metrics.counter("exactlog_delta_commits_total", "Delta commits published.")

    def count_round(self, writes: Sequence[PartitionWrite], outcomes: Sequence[WriteOutcome]) -> None:
        """Record a finished round."""
        size_bytes = versions = rejected = 0
        for write, outcome in zip(writes, outcomes, strict=True):
            size_bytes += write.size_bytes
            if write.has_commit_files:
                versions += _versions_stored(write, outcome)
            if not isinstance(outcome, Stored):
                rejected += isinstance(outcome, WriteFailed)
        self._rounds.inc()
        self._round_bytes.inc(size_bytes)
        self._round_sizes.observe(size_bytes)
        if versions:
            self._versions.inc(versions)
        if rejected:
            self._failed_rounds.inc()

    def count_versions(self, write: PartitionWrite, outcome: WriteOutcome) -> None:
        """Record a finished publication of one partition."""
        self._versions.inc(_versions_stored(write, outcome))

    def observe_syncs(self, seconds: Iterable[float]) -> None:
        """Record the durations of syncs."""
        for each in seconds:
            self._sync_times.observe(each)


def _versions_stored(write: PartitionWrite, outcome: WriteOutcome) -> int:
    match outcome:
        case Stored():
            stored = len(write.groups)
        case WriteFailed(groups_stored=stored) | PublishFailed(groups_stored=stored):
            pass
        case _:
            stored = 0
    count = 0
    for group in write.groups[:stored]:
        count += group.commit is not None
    return count
