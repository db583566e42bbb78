"""What the request handlers know about a broker's backup. `exactlog.backup` implements it."""

from typing import Protocol

from exactlog.core.protocol.messages.describe_log_dirs import BackupStatus


class Backups(Protocol):
    """The continuous backup of a running broker."""

    async def status(self, ticket: int) -> BackupStatus:
        """Wait briefly for a cut and report on it.

        Args:
            ticket: the ticket of an earlier status. Any other value requests a cut of everything acknowledged so far.
        """
