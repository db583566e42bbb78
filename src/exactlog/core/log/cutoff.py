"""The part of a partition that a read as of a time sees."""

from msgspec import Struct


class OpenTransaction(Struct, frozen=True, gc=False):
    """A transaction that has records before a cutoff, but no marker.

    Attributes:
        is_committed: whether it had committed by the cutoff's time all the same. Markers can follow much later.
    """

    producer_id: int
    producer_epoch: int
    first_offset: int
    is_committed: bool = False


class Cutoff(Struct, frozen=True, gc=False):
    """The offsets that had been written at a time, and the outcomes that their markers do not show."""

    start_offset: int
    end_offset: int
    open_transactions: tuple[OpenTransaction, ...] = ()

    @property
    def stable_offset(self) -> int:
        """Where a reader that resumes from an offset must stop, because later records may still become visible."""
        hidden = (each.first_offset for each in self.open_transactions if not each.is_committed)
        return min(hidden, default=self.end_offset)
