"""The request handlers' interface to a broker's backup. `exactlog.backup` implements it."""

import logging
from typing import Final, Protocol

from msgspec import Struct

from exactlog.core.protocol.messages.describe_log_dirs import BackupStatus
from exactlog.storage.catalog.catalog import Catalog

COMPLETE_SETTING: Final = "backup_complete"
"""The catalog's setting with the time of the last good cut, as `{milliseconds} {URL}`."""
_REMINDER_MS: Final = 7 * 24 * 3_600_000

_logger = logging.getLogger(__name__)


class BackupSummary(Struct, frozen=True):
    """The state of a backup.

    Attributes:
        complete_ms: the backup has everything that was acknowledged before this time. None if that is unknown.
        error: why the backup cannot be relied on, or empty.
        warning: a lesser problem, or empty. It does not name the location.
    """

    complete_ms: int | None
    error: str
    warning: str = ""


class Backups(Protocol):
    """The continuous backup of a running broker."""

    def summary(self) -> BackupSummary:
        """Report on the backup without requesting a cut."""

    async def status(self, ticket: int) -> BackupStatus | None:
        """Wait briefly for a cut and report on it.

        Args:
            ticket: the ticket of an earlier status. Any other value requests a cut of everything acknowledged so far.
        """


class StoppedBackup(Struct, frozen=True):
    """The `Backups` of a broker that has lost its `backup.url`, as after a failover to a member without one."""

    complete_ms: int

    def summary(self) -> BackupSummary:
        return BackupSummary(
            self.complete_ms, "", "the backup has stopped, because backup.url is not set on this broker"
        )

    async def status(self, ticket: int) -> None:
        """Report that the broker takes no cuts."""


def find_stopped_backup(catalog: Catalog, *, now_ms: int) -> StoppedBackup | None:
    """Warn of a backup that this data had within the last week. After that, its end counts as intended."""
    saved = catalog.get(COMPLETE_SETTING)
    if saved is None:
        return None
    time_ms, _, url = saved.partition(" ")
    if now_ms - int(time_ms) > _REMINDER_MS:
        return None
    _logger.warning("the backup at %s has stopped, because backup.url is not set on this broker", url)
    return StoppedBackup(int(time_ms))
