"""Plans the packing of old delta commits and the expiry of versions by vacuum, from file names alone.

Packing merges old commit files and loses nothing. Only vacuum, which an operator runs, expires versions. Every retained
version must be rebuildable, so the retained range starts at a checkpoint. The newest two checkpoints and all commits
after the older one are always kept, so that startup can fall back if the newer one is corrupt.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.deltalog.version_ranges import VersionRanges
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import DeltaVersion

PACK_VERSIONS: Final = 1_000
"""The number of versions in a full pack. It is about half a megabyte, which is small enough to scan for one commit."""

_MERGED: Final = 10
"""Ten commit files make the smallest pack, and ten packs make one of the next size. So few files exist at any time."""

CHECKPOINTS_KEPT: Final = 2
"""The number of newest checkpoints that are always kept, so that one can replace a corrupt other."""


# --- packing -----------------------------------------------------------------------------------------------------


class PackPlan(Struct, frozen=True, kw_only=True):
    """The inclusive range of versions to merge into one pack."""

    first_version: DeltaVersion
    last_version: DeltaVersion


def pack_sizes(pack_versions: int) -> list[int]:
    """Return the sizes of packs in versions, largest first. Each is a multiple of the next."""
    sizes = [pack_versions]
    while sizes[-1] % _MERGED == 0 and sizes[-1] >= _MERGED * _MERGED:
        sizes.append(sizes[-1] // _MERGED)
    return sizes


def find_first_unpacked(
    loose_versions: Iterable[DeltaVersion],
    *,
    oldest_version: DeltaVersion,
    newest_version: DeltaVersion,
    pack_versions: int = PACK_VERSIONS,
) -> DeltaVersion:
    """Return the start of the next range to pack, which contains the oldest version that has its own file.

    An interrupted packing leaves such files, so its range is selected again.

    Args:
        loose_versions: the versions that have their own file.
        oldest_version: the start of the gap-free history. Vacuum may have left files below it.
    """
    oldest_loose = min(
        (version for version in loose_versions if version >= oldest_version), default=DeltaVersion(newest_version + 1)
    )
    return max(oldest_version, DeltaVersion(oldest_loose - oldest_loose % pack_sizes(pack_versions)[-1]))


def plan_pack(
    first_version: DeltaVersion,
    *,
    newest_version: DeltaVersion,
    checkpoint_version: DeltaVersion | None,
    versions_keep: int,
    oldest_version: DeltaVersion | None = None,
    pack_versions: int = PACK_VERSIONS,
) -> PackPlan | None:
    """Plan the largest pack that contains a version. Return None if even the smallest is too recent.

    A range is aligned to a multiple of its size, except that the first range after a vacuum may start later. It
    includes the smaller packs before `first_version`, and ends at or before a checkpoint.

    Args:
        first_version: the first unpacked version (see `find_first_unpacked`).
        checkpoint_version: the version of the newest durable checkpoint, if any.
        versions_keep: the number of recent versions that keep their own file (`delta.versions.keep`).
        oldest_version: the start of the gap-free history. The default is `first_version`.
    """
    if checkpoint_version is None:
        return None
    for size in pack_sizes(pack_versions):
        start = first_version - first_version % size
        last_version = DeltaVersion(start + size - 1)
        if last_version <= min(checkpoint_version, newest_version - versions_keep):
            oldest = first_version if oldest_version is None else oldest_version
            return PackPlan(first_version=DeltaVersion(max(start, oldest)), last_version=last_version)
    return None


def find_unfinished_packs(loose_versions: Iterable[DeltaVersion], packs: Iterable[CompactedName]) -> list[PackPlan]:
    """Return the ranges of the outermost packs that still have loose files or smaller packs to replace.

    A power cut can undo any of a packing's removals, so a smaller pack can remain without a loose file.
    """
    loose = sorted(loose_versions)
    unfinished: dict[CompactedName, None] = {}
    outer: CompactedName | None = None
    for pack in sorted(packs, key=lambda pack: (pack.first_version, -pack.last_version)):
        if outer is not None and outer.contains(pack):
            unfinished[outer] = None
            continue
        outer = pack
        if bisect_left(loose, pack.first_version) < bisect_left(loose, pack.last_version + 1):
            unfinished[pack] = None
    return [PackPlan(first_version=pack.first_version, last_version=pack.last_version) for pack in unfinished]


def find_superfluous_checkpoints(
    plan: PackPlan,
    checkpoints: Iterable[DeltaVersion],
    *,
    kept_from: DeltaVersion,
    since: DeltaVersion | None = None,
) -> list[DeltaVersion]:
    """Return the checkpoints to delete when a range is packed: all up to its end, except the first.

    Startup no longer needs them. The first is kept so that later versions can still be rebuilt after earlier ones
    expire.

    Args:
        plan: the packed range.
        checkpoints: the versions that have a checkpoint.
        kept_from: the older of the two newest valid checkpoints. It and all later ones are kept.
        since: the start of the full pack that the range will be merged into. The default is the start of the range.
    """
    start = plan.first_version if since is None else since
    within = sorted(version for version in checkpoints if start <= version <= plan.last_version)
    return [version for version in within[1:] if version < kept_from]


# --- vacuum ------------------------------------------------------------------------------------------------------


class VacuumPlan(Struct, frozen=True, kw_only=True):
    """The files that vacuum deletes.

    Attributes:
        oldest_version: the oldest version that is kept.
        commits: the versions whose commit files are deleted.
        packs: the packs that are deleted.
        checkpoints: the versions whose checkpoints are deleted.
    """

    oldest_version: DeltaVersion
    commits: tuple[DeltaVersion, ...]
    packs: tuple[CompactedName, ...]
    checkpoints: tuple[DeltaVersion, ...]


class NothingToExpire(Struct, frozen=True):
    """The reason why vacuum deletes nothing."""

    reason: str


def find_cutoff(newest_version: DeltaVersion, *, versions_keep: int) -> DeltaVersion:
    """Return the oldest of the newest `versions_keep` versions.

    Raises:
        InvariantError: `versions_keep` is less than 1.
    """
    if versions_keep < 1:
        raise InvariantError(f"vacuum keeps at least one version, not {versions_keep}")
    return DeltaVersion(newest_version - versions_keep + 1)


def plan_vacuum(
    *,
    cutoff: DeltaVersion,
    commits: Sequence[DeltaVersion],
    packs: Sequence[CompactedName],
    checkpoints: Sequence[DeltaVersion],
    base_checkpoint: DeltaVersion | None,
    newest_checkpoints: Sequence[DeltaVersion],
) -> VacuumPlan | NothingToExpire:
    """Plan a vacuum that keeps the versions from `cutoff` on.

    It also keeps a checkpoint at or below the cutoff, the newest two checkpoints, and all commits from the oldest of
    these on. A pack is deleted only as a whole.

    Args:
        cutoff: see `find_cutoff`.
        commits: the versions that have their own file.
        checkpoints: the versions that have a checkpoint, including corrupt ones.
        base_checkpoint: the newest valid checkpoint at or below the cutoff, if any.
        newest_checkpoints: the newest two checkpoints that startup could use, or fewer if there are not two.
    """
    if not any(version < cutoff for version in commits) and not any(pack.first_version < cutoff for pack in packs):
        return NothingToExpire("there are no older versions")
    if base_checkpoint is None:
        return NothingToExpire(
            f"there is no valid checkpoint at or below version {cutoff}, and the kept versions must start with one"
        )
    if len(newest_checkpoints) < CHECKPOINTS_KEPT:
        return NothingToExpire(f"there are fewer than {CHECKPOINTS_KEPT} valid checkpoints")
    floor = min(base_checkpoint, *newest_checkpoints)
    kept_packs = [pack for pack in packs if pack.last_version >= floor]
    oldest = min([floor, *(pack.first_version for pack in kept_packs)])
    plan = VacuumPlan(
        oldest_version=oldest,
        commits=tuple(sorted(version for version in commits if version < oldest)),
        packs=tuple(sorted((pack for pack in packs if pack.last_version < floor), key=_first_version)),
        checkpoints=tuple(sorted(version for version in checkpoints if version < oldest)),
    )
    if not plan.commits and not plan.packs:
        return NothingToExpire(f"the kept versions must start at version {oldest}, which is already the oldest")
    return plan


def count_expired(plan: VacuumPlan, *, commits: Sequence[DeltaVersion], packs: Sequence[CompactedName]) -> int:
    """Return the number of versions that executing the plan would delete."""
    expired, expired_packs = set(plan.commits), set(plan.packs)
    left = VersionRanges(
        (version for version in commits if version not in expired),
        (pack for pack in packs if pack not in expired_packs),
    )
    return len(VersionRanges(commits, packs)) - len(left)


def _first_version(pack: CompactedName) -> DeltaVersion:
    return pack.first_version
