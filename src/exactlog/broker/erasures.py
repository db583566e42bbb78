"""What the request handlers know about erasure. `log_eraser.py` implements it."""

from collections.abc import Collection
from typing import Protocol

from exactlog.core.protocol.messages.delete_records import ErasureStatus, KeyErasure
from exactlog.storage.partition.partition_log import PartitionLog


class Erasures(Protocol):
    """Removes erased records from the data directory."""

    async def outcome(
        self, partition: PartitionLog, offset: int, *, wait_s: float, together_with: Collection[int] = ()
    ) -> int | None:
        """Start executing the erasure at an offset, unless that is in progress, and wait briefly for its end.

        The erasures at the offsets `together_with` start in the same pass. Later calls return their outcomes.

        Returns:
            The number of records that it changed, or None while it is still running.

        Raises:
            KafkaError: it failed. The next call starts it again.
        """

    async def key_outcome(self, partition: PartitionLog, erasure: KeyErasure, *, wait_s: float) -> ErasureStatus:
        """Do the same for an erasure or a search by key. The status shows whether it is still running."""
