"""The versions of a partition that are closed and are getting their names: one publication at a time.

What the disk refuses before it is durable is closed anew later. What is durable and cannot get its name is *parked*: it
is handed out again as it is, until it has it, for a version never changes.
"""

import logging
from collections.abc import Sequence

from exactlog.core.model.errors import InvariantError
from exactlog.core.model.limits import UNPUBLISHABLE_BYTES_MAX, UNPUBLISHED_BYTES_MAX
from exactlog.storage.engines.port import (
    ForeignVersion,
    GroupWrite,
    PublishFailed,
    StorageRefused,
    Stored,
    SyncFailed,
    WriteOutcome,
)
from exactlog.storage.partition.committed_log import ClosedVersion, CommittedLog, InFlightGroups
from exactlog.storage.partition.pending_versions import PendingVersion
from exactlog.storage.partition.version_chain import NO_CHANGE, VersionChain
from exactlog.storage.settings import LogSettings

_logger = logging.getLogger(__name__)


class Publication:
    """What is being published, or parked.

    Args:
        committed, settings: of the partition.

    Attributes:
        versions: in order; empty where nothing is.
        is_parked: whether they wait to be handed out again.
        unnamed: why versions that are durable have no names; None where all have, or may get them at once.
        refusal: why the last try to publish failed, with the versions durable or not; None where it did not.
    """

    __slots__ = ("_chain", "_committed", "_settings", "awaits_retry", "last_error", "unpublished_reason", "versions")

    def __init__(self, committed: CommittedLog, settings: LogSettings) -> None:
        self._committed = committed
        self._settings = settings
        self._chain = VersionChain(committed.table, settings)
        self.versions: list[ClosedVersion] = []
        self.awaits_retry = False
        self.unpublished_reason: str | None = None
        self.last_error: str | None = None

    @property
    def is_running(self) -> bool:
        """Whether documents are on their way to their names."""
        return bool(self.versions) and not self.awaits_retry

    @property
    def is_publish_retry(self) -> bool:
        """Whether the documents are durable already."""
        return self.unpublished_reason is not None

    @property
    def is_overdue(self) -> bool:
        """Whether so much is committed without a version that the next round is to wait for one."""
        return self._committed.unpublished_bytes > UNPUBLISHED_BYTES_MAX and self.last_error is None

    @property
    def is_backlog_full(self) -> bool:
        """Whether so much waits for versions that the disk refuses, that clients may add no more."""
        return self.last_error is not None and self._committed.unpublished_bytes > UNPUBLISHABLE_BYTES_MAX

    def close(self, pending: PendingVersion, *, now_ms: int) -> ClosedVersion:
        """Makes the document of the next version, for a publication or a round."""
        pending.is_closed = True
        write, decoded = self._chain.close(
            pending.groups, data_crc=pending.data_crc, now_ms=now_ms, change=pending.change or NO_CHANGE
        )
        if write.version != pending.number:
            raise InvariantError(f"version {pending.number} was decided and becomes {write.version}")
        return ClosedVersion(pending, write, decoded)

    def rewind(self) -> None:
        """Nothing came of what was closed, unless it is being published: the next version follows the table."""
        if not self.versions:
            self._chain = VersionChain(self._committed.table, self._settings)
            if not self._committed.unpublished_bytes:  # there may be no next try to clear it
                self.last_error = None

    def begin(self, versions: Sequence[ClosedVersion], *, now_ms: int) -> None:
        """These are to be published."""
        self.versions = [*versions[:-1], *(self._with_checkpoint(last, now_ms=now_ms) for last in versions[-1:])]

    def _with_checkpoint(self, version: ClosedVersion, *, now_ms: int) -> ClosedVersion:
        """Now, since by the time the version is published more may be committed."""
        checkpoint = self._committed.prepare_checkpoint(version, now_ms=now_ms)
        return ClosedVersion(version.pending, version.write, version.decoded, checkpoint)

    def take_writes(self) -> list[GroupWrite]:
        """What a round must write for it."""
        self.awaits_retry = False
        return [GroupWrite((), version.write) for version in self.versions]

    def defer(self, in_flight: Sequence[InFlightGroups], reason: str, *, now_ms: int) -> None:
        """The versions of these are durable, and could not get their names in the round that brought them."""
        self.begin([each.version for each in in_flight if each.version is not None], now_ms=now_ms)
        self._defer(self.versions, reason)

    def _defer(self, versions: Sequence[ClosedVersion], reason: str) -> None:
        _logger.error("version %d is durable and cannot get its name yet: %s", versions[0].write.version, reason)
        self.versions, self.awaits_retry = list(versions), True
        self.unpublished_reason = self.last_error = reason

    def end(self, outcome: WriteOutcome) -> tuple[Sequence[ClosedVersion], Sequence[ClosedVersion]]:
        """Takes in how it ended: the versions that have their names, and those that are to be closed anew."""
        taken, self.versions = self.versions, []
        match outcome:
            case Stored():
                self.unpublished_reason = self.last_error = None
                return taken, ()
            case PublishFailed(reason=reason, groups_stored=stored):
                self._defer(taken[stored:], reason)
                return taken[:stored], ()
            case StorageRefused(reason=reason, groups_stored=stored) if self.is_publish_retry:
                self._defer(taken[stored:], reason)
                return taken[:stored], ()
            case StorageRefused(reason=reason, groups_stored=stored):
                version = taken[stored].write.version
                _logger.error("version %d is committed and cannot be published yet: %s", version, reason)
                self.last_error = reason
                return taken[:stored], taken[stored:]
            case ForeignVersion():
                return (), ()
            case SyncFailed(reason=reason):  # it ends the node, and never arrives here
                raise InvariantError(reason)
