"""Decides which bytes a cut uploads again, and which objects pruning deletes.

A cut refers only to objects that the previous cut refers to, and to objects that were uploaded for it. So once a cut
has dropped an object, no later cut needs it. Pruning relies on that, and reads only the oldest manifests that it keeps.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Final

from exactlog.core.backup.backup_format import Extent, parse_data_name

LARGE_EXTENT_BYTES: Final = 4 * 1024 * 1024
"""An extent of this size gets an object of its own and is never uploaded again. Smaller ones share an object."""
EXTENT_BYTES_MAX: Final = 2 * LARGE_EXTENT_BYTES

_SMALL_EXTENTS_MAX: Final = 8
_SPARSE_OBJECT_BYTES_LEAST: Final = 256 * 1024
_SPARSE_RATIO: Final = 4


def count_kept(sizes: Sequence[int], added: int) -> int:
    """Return how many extents of a growing file stay. The others are uploaded again, together with the added bytes.

    Every cut adds an extent, and a restore needs a request for each. Merging the small ones at the end keeps their
    number logarithmic in `LARGE_EXTENT_BYTES`, and so is the number of times that a byte is uploaded.
    """
    kept = len(sizes)
    if not added:
        return kept
    first_small = kept
    while first_small and sizes[first_small - 1] < LARGE_EXTENT_BYTES:
        first_small -= 1
    if sum(sizes[first_small:]) + added >= LARGE_EXTENT_BYTES:
        return first_small
    if kept - first_small >= _SMALL_EXTENTS_MAX:
        while kept > first_small and sizes[kept - 1] <= 2 * added:
            kept -= 1
            added += sizes[kept]
    return kept


def find_unneeded(names: Iterable[str], *, oldest_kept: int, needed: Collection[str]) -> list[str]:
    """Return the data objects that no cut from `oldest_kept` on refers to. `needed` are the objects of that cut."""
    numbered = ((name, parse_data_name(name)) for name in names)
    return [name for name, number in numbered if number is not None and number <= oldest_kept and name not in needed]


def find_unusable(extents: Iterable[Extent], sizes: Mapping[str, int]) -> tuple[set[str], set[str]]:
    """Return the objects that the next cut should not refer to, given the size of every stored object.

    Returns:
        The objects that are missing or truncated, and the sparse ones. A few long-lived bytes would otherwise keep a
        shared object alive after the rest of it has expired.
    """
    missing: set[str] = set()
    used: Counter[str] = Counter()
    for extent in extents:
        used[extent.object] += extent.size
        if sizes.get(extent.object, -1) < extent.position + extent.size:
            missing.add(extent.object)
    sparse = {
        name
        for name, size in used.items()
        if name not in missing and sizes[name] > max(_SPARSE_OBJECT_BYTES_LEAST, _SPARSE_RATIO * size)
    }
    return missing, sparse
