"""Tracks the closed versions of a partition while they are published, one publication at a time.

If a version fails before it is durable, it is encoded again later. If it is already durable in the commit journal and
only its commit file could not be published, it is retried byte for byte, because a durable version must never change.
"""

import logging
from collections.abc import Sequence

from exactlog.core.deltalog.commit_times import TimedRange, clip_times
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.limits import UNPUBLISHABLE_BYTES_MAX, UNPUBLISHED_BYTES_MAX
from exactlog.storage.engines.port import (
    ForeignVersion,
    GroupWrite,
    PublishFailed,
    Stored,
    SyncFailed,
    WriteFailed,
    WriteOutcome,
)
from exactlog.storage.partition.committed_log import ClosedVersion, CommittedLog, InFlightGroups
from exactlog.storage.partition.pending_versions import PendingVersion
from exactlog.storage.partition.version_chain import NO_CHANGE, VersionChain
from exactlog.storage.settings import LogSettings

_logger = logging.getLogger(__name__)


class Publication:
    """The versions that are being published or await a retry.

    Attributes:
        versions: those versions in order, or empty.
        awaits_retry: whether they are durable and waiting for another attempt.
        unpublished_reason: why durable versions could not be published, or None. It stays set during the retry.
        last_error: why the last attempt failed, whether or not its versions were durable, or None.
        times: when the records after the newest published version were written, including those of a running round.
    """

    __slots__ = (
        "_chain",
        "_committed",
        "_latest_ms",
        "_settings",
        "awaits_retry",
        "last_error",
        "times",
        "unpublished_reason",
        "versions",
    )

    def __init__(self, committed: CommittedLog, settings: LogSettings) -> None:
        self._committed = committed
        self._settings = settings
        self._chain = VersionChain(committed.table, settings)
        self.versions: list[ClosedVersion] = []
        self.awaits_retry = False
        self.unpublished_reason: str | None = None
        self.last_error: str | None = None
        self.times: list[TimedRange] = []
        self._latest_ms: int = parse_timestamp(committed.table.timestamp)

    @property
    def is_running(self) -> bool:
        """Whether commit files are being written."""
        return bool(self.versions) and not self.awaits_retry

    @property
    def is_publish_retry(self) -> bool:
        """Whether the versions are already durable."""
        return self.unpublished_reason is not None

    @property
    def is_overdue(self) -> bool:
        """Whether so much data is unpublished that the next round must publish it."""
        return self._committed.unpublished_bytes > UNPUBLISHED_BYTES_MAX and self.last_error is None

    @property
    def is_backlog_full(self) -> bool:
        """Whether publishing is failing and so much data is unpublished that client appends must be rejected."""
        return self.last_error is not None and self._committed.unpublished_bytes > UNPUBLISHABLE_BYTES_MAX

    def stamp(self, end_offset: int, now_ms: int) -> TimedRange | None:
        """Note the time of a round that writes the records up to an offset. Return None if there are none."""
        start_offset: int = self._committed.end_offset
        if start_offset == end_offset:
            return None
        time_ms = self._latest_ms = max(self._latest_ms, now_ms)
        times = self.times
        if times and times[-1][2] == time_ms:
            times[-1] = (times[-1][0], end_offset, time_ms)
        else:
            times.append((start_offset, end_offset, time_ms))
        return start_offset, end_offset, time_ms

    def keep_times(self, end_offset: int) -> None:
        """Forget the times of published records, and of those from an offset on."""
        self.times = clip_times(self.times, self._committed.table.next_offset, end_offset)

    def close(self, pending: PendingVersion, *, now_ms: int) -> ClosedVersion:
        """Encode the commit file of the next version, for a publication or a round."""
        pending.is_closed = True
        groups = pending.groups
        times = clip_times(self.times, groups[0].base_offset, groups[-1].end_offset) if groups else []
        write, decoded = self._chain.close(
            groups, data_crc=pending.data_crc, now_ms=now_ms, change=pending.change or NO_CHANGE, times=times
        )
        if write.version != pending.number:
            raise InvariantError(f"pending version {pending.number} was encoded as version {write.version}")
        return ClosedVersion(pending, write, decoded)

    def rewind(self) -> None:
        """Forget failed versions, so that the next one follows the table. Do nothing during a publication."""
        if not self.versions:
            self._chain = VersionChain(self._committed.table, self._settings)
            # With nothing to publish, no later attempt would clear the error.
            if not self._committed.unpublished_bytes:
                self.last_error = None

    def begin(self, versions: Sequence[ClosedVersion], *, now_ms: int) -> None:
        """Start publishing these versions."""
        self.versions = [*versions[:-1], self._last_with_checkpoint(versions, now_ms=now_ms)] if versions else []

    def _last_with_checkpoint(self, versions: Sequence[ClosedVersion], *, now_ms: int) -> ClosedVersion:
        """Prepare the checkpoint now, because more data may be committed by the time the version is published."""
        segments = self._committed.segments
        for version in versions:
            if version.pending.change is not None:
                segments = version.pending.change.applied_to(segments)
        version = versions[-1]
        checkpoint = self._committed.prepare_checkpoint(version, segments, now_ms=now_ms)
        return ClosedVersion(version.pending, version.write, version.decoded, checkpoint)

    def take_writes(self) -> list[GroupWrite]:
        """Return the commit files for the engine, and mark the publication as running."""
        self.awaits_retry = False
        return [GroupWrite((), version.write) for version in self.versions]

    def defer(self, in_flight: Sequence[InFlightGroups], reason: str, *, now_ms: int) -> None:
        """Hold the versions that a round made durable but could not publish, for a later retry."""
        self.begin([each.version for each in in_flight if each.version is not None], now_ms=now_ms)
        self._defer(self.versions, reason)

    def _defer(self, versions: Sequence[ClosedVersion], reason: str) -> None:
        _logger.error("cannot publish durable version %d, will retry: %s", versions[0].write.version, reason)
        self.versions, self.awaits_retry = list(versions), True
        self.unpublished_reason = self.last_error = reason

    def end(self, outcome: WriteOutcome) -> tuple[Sequence[ClosedVersion], Sequence[ClosedVersion]]:
        """Apply the outcome. Return the published versions, and those that must be encoded again."""
        taken, self.versions = self.versions, []
        match outcome:
            case Stored():
                self.unpublished_reason = self.last_error = None
                return taken, ()
            case PublishFailed(reason=reason, groups_stored=stored):
                self._defer(taken[stored:], reason)
                return taken[:stored], ()
            case WriteFailed(reason=reason, groups_stored=stored) if self.is_publish_retry:
                self._defer(taken[stored:], reason)
                return taken[:stored], ()
            case WriteFailed(reason=reason, groups_stored=stored):
                version = taken[stored].write.version
                _logger.error("cannot publish committed version %d, will retry: %s", version, reason)
                self.last_error = reason
                return taken[:stored], taken[stored:]
            case ForeignVersion():
                return (), ()
            case SyncFailed(reason=reason):  # A failed sync stops the node and is never passed here.
                raise InvariantError(reason)
