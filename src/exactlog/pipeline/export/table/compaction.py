"""Chooses the small files that are worth merging.

Only files of a similar size are merged, and only ten or more of them. A row is therefore rewritten about once for each
tenfold growth of its file, and not with every commit.
"""

import math
from collections import defaultdict
from collections.abc import Iterable
from typing import Final, Protocol

FILES_PER_MERGE: Final = 10
_SMALLEST_BYTES: Final = 10_000
"""Smaller files count as this size, because most of such a file is its footer."""


class _Sized(Protocol):
    @property
    def size_bytes(self) -> int: ...


def similar_sizes[File: _Sized](files: Iterable[File]) -> list[list[File]]:
    """Return the groups of files to merge. Each keeps the order of `files`."""
    tiers: dict[int, list[File]] = defaultdict(list)
    for file in files:
        tiers[int(math.log10(max(file.size_bytes, _SMALLEST_BYTES)))].append(file)
    return [tier for tier in tiers.values() if len(tier) >= FILES_PER_MERGE]
