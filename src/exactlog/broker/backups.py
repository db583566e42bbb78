"""The request handlers' interface to a broker's backup. `exactlog.backup` implements it."""

from typing import Protocol

from msgspec import Struct

from exactlog.core.protocol.messages.describe_log_dirs import BackupStatus


class BackupSummary(Struct, frozen=True):
    """The state of a backup.

    Attributes:
        complete_ms: the backup has everything that was acknowledged before this time. None if that is unknown.
        error: why the last attempt failed, or empty.
    """

    complete_ms: int | None
    error: str


class Backups(Protocol):
    """The continuous backup of a running broker."""

    def summary(self) -> BackupSummary:
        """Report on the backup without requesting a cut."""

    async def status(self, ticket: int) -> BackupStatus:
        """Wait briefly for a cut and report on it.

        Args:
            ticket: the ticket of an earlier status. Any other value requests a cut of everything acknowledged so far.
        """
