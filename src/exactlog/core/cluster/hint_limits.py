"""Decides which hints a member keeps.

A member that gets a copy shares its link between the files and the new entries, so it falls behind until it has the
files. If the link is faster than the writes, that backlog stays below the size of the copy. So the hints that it needs
may exceed their limit by that size. With a fixed allowance, a large copy would start again forever. Without any limit,
a member whose link is slower than the writes would fill the leader's disk.
"""

import math
from collections.abc import Collection, Mapping

from msgspec import Struct

from exactlog.core.cluster.progress import Progress


class NeededHints(Struct, frozen=True, kw_only=True):
    """The entries that a leader's followers still have to receive.

    Attributes:
        in_sync_from: the first entry that an in-sync member needs. Commits wait for it, so its backlog cannot grow.
        copies: for each copy, the first entry that it needs and its size.
    """

    in_sync_from: float = math.inf
    copies: tuple[tuple[float, int], ...] = ()

    @classmethod
    def of(cls, progress: Mapping[str, Progress], in_sync: Collection[str]) -> NeededHints:
        firsts = [each.first_needed for name, each in progress.items() if name in in_sync]
        copies = [(each.first_needed, each.copy_bytes) for each in progress.values() if each.copy_bytes is not None]
        return cls(in_sync_from=min(firsts, default=math.inf), copies=tuple(copies))


class HintLimits(Struct, frozen=True, kw_only=True):
    """The limits at one moment. `shortfall_bytes` is how much space the disk needs back."""

    bytes_max: int
    age_ms_max: int
    shortfall_bytes: float = 0
    needed: NeededHints = NeededHints()

    def keeps(self, *, last: int, age_ms: int, kept_bytes: int, freed_bytes: int) -> bool:
        """Return whether to keep the oldest file, and so all later ones.

        Args:
            last: the file's last entry.
            kept_bytes: the size of this file and the later ones.
            freed_bytes: the size of the earlier files, which have just been deleted.
        """
        if last >= self.needed.in_sync_from:
            return True
        if freed_bytes < self.shortfall_bytes:
            return False
        if any(last >= first and kept_bytes <= self.bytes_max + size for first, size in self.needed.copies):
            return True
        return kept_bytes <= self.bytes_max and age_ms <= self.age_ms_max


def describe_outrun(node_id: int | str) -> str:
    """Return the warning about a follower whose hints were deleted while it was receiving them."""
    return (
        f"node {node_id} cannot keep up with the writes, so it needs a new copy; "
        "give it a faster link or disk, or raise cluster.hints.bytes if the leader's disk has room"
    )
