"""Plans the merging of full packs into larger ones, so that a long history needs few files.

Four packs make one of the next size. A pack of N versions is built only when N more versions follow it. Versions expire
in whole packs, so this delay ensures that an expiry never keeps much more than twice the versions that it must keep.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby, pairwise
from typing import Final

from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.model.ids import DeltaVersion

MERGED_BYTES_MAX: Final = 256 * 1024 * 1024
"""The largest merged pack. A merge needs this much free space, and a backup uploads the result again."""

_FULL_PACKS_PER_MERGED: Final = (1024, 256, 64, 16, 4)


def plan_merges(
    packs: Sequence[CompactedName], *, first_unpacked: int, pack_versions: int
) -> Iterator[list[CompactedName]]:
    """Yield the runs of consecutive packs that may become one, with the longest ranges first. Runs overlap.

    Args:
        packs: sorted by first version.
        first_unpacked: the first version that is not in a full pack.
        pack_versions: the number of versions in a full pack.
    """
    for count in _FULL_PACKS_PER_MERGED:
        yield from _runs_of_size(packs, count * pack_versions, first_unpacked)


def _runs_of_size(packs: Sequence[CompactedName], size: int, first_unpacked: int) -> Iterator[list[CompactedName]]:
    for slot, starting_there in groupby(packs, key=lambda pack: pack.first_version // size):
        end = (slot + 1) * size
        if end + size <= first_unpacked:
            inside = (pack for pack in starting_there if pack.last_version < end)
            yield from (run for run in _split_at_gaps(inside) if len(run) > 1)


def _split_at_gaps(packs: Iterable[CompactedName]) -> list[list[CompactedName]]:
    runs: list[list[CompactedName]] = []
    for pack in packs:
        if runs and runs[-1][-1].last_version + 1 == pack.first_version:
            runs[-1].append(pack)
        else:
            runs.append([pack])
    return runs


def outermost_packs(packs: Iterable[CompactedName]) -> list[CompactedName]:
    """Return the packs that no other one contains, sorted by first version."""
    outermost: list[CompactedName] = []
    for pack in sorted(packs, key=lambda pack: (pack.first_version, -pack.last_version)):
        if not outermost or not outermost[-1].contains(pack):
            outermost.append(pack)
    return outermost


def find_merged_checkpoints(
    rewritten: Mapping[DeltaVersion, frozenset[str]], *, before: DeltaVersion
) -> list[DeltaVersion]:
    """Return the checkpoints to delete from a merged range.

    The first one stays, because the history starts there when the earlier packs expire. The two around the last rewrite
    of segments stay too, because a read of a version between them must replay commits to find its segments.

    Args:
        rewritten: the names of the rewritten segments in each valid checkpoint of the range, and in the next one.
        before: only checkpoints below this version are deleted.
    """
    versions = sorted(rewritten)
    around_rewrites = [pair for pair in pairwise(versions) if rewritten[pair[1]] - rewritten[pair[0]]]
    kept = around_rewrites[-1] if around_rewrites else ()
    return [version for version in versions[1:] if version < before and version not in kept]
