"""Vacuum, which expires delta versions. An operator runs it offline, and a broker runs it for obsolete versions.

`core.deltalog.version_cleanup` plans the removal. Files are then removed from the lowest version up, so a crash midway
only raises the oldest version, and the table still opens.
"""

from collections.abc import Iterator

from msgspec import Struct

from exactlog.core.deltalog.checkpoint_format import Checkpoint
from exactlog.core.deltalog.log_path import print_checkpoint_name, print_commit_name
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.deltalog.version_cleanup import (
    CHECKPOINTS_KEPT,
    NothingToExpire,
    VacuumPlan,
    count_expired,
    find_cutoff,
    plan_vacuum,
)
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.deltalog.table_versions import TableVersions
from exactlog.storage.fault_points import VACUUM_AFTER_UNLINK, VACUUM_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import sync_names
from exactlog.storage.fs.filesystem import Filesystem


class VacuumReport(Struct, frozen=True, kw_only=True):
    """The result of a vacuum, or the predicted result of a dry run.

    Attributes:
        versions_expired: the number of versions that can no longer be read.
        files_removed: the number of commit files, packs and checkpoints removed.
        bytes_freed: their total size.
        oldest_version: the oldest remaining version.
        newest_version: the newest version.
        reason: why nothing expired. Empty if something did.
    """

    versions_expired: int = 0
    files_removed: int = 0
    bytes_freed: int = 0
    oldest_version: DeltaVersion
    newest_version: DeltaVersion
    reason: str = ""


def vacuum(
    filesystem: Filesystem, partition_directory: str, *, versions_keep: int, dry_run: bool = False
) -> VacuumReport:
    """Expire all but the newest `versions_keep` versions of a partition. Blocks, and needs exclusive access.

    More versions are kept if necessary, because the remaining history must start at a checkpoint and packs are not
    split.

    Args:
        versions_keep: the minimum number of versions to keep, at least 1.
        dry_run: report the result without removing anything.

    Raises:
        InvariantError: `versions_keep` is less than 1.
        DamageError: a version that must be kept is missing. Nothing was removed.
        SyncFailedError: the removed files may reappear after a crash.
        OSError: a file could not be read or removed.
    """
    delta_log = DeltaLogFiles(filesystem, partition_directory)
    cutoff = find_cutoff(delta_log.newest_version, versions_keep=versions_keep)
    return _expire_below(filesystem, partition_directory, delta_log, cutoff, dry_run=dry_run)


def expire_obsolete(
    filesystem: Filesystem, partition_directory: str, *, first_unpacked: DeltaVersion, gone_offset: int, before_ms: int
) -> VacuumReport:
    """Expire the packed versions whose records are gone. Blocks, and raises as `vacuum` does.

    Appends may continue meanwhile, but no checkpoint may be written and nothing may be packed.

    Args:
        first_unpacked: this version and all later ones are kept.
        gone_offset: a version that ends after this offset is kept.
        before_ms: the version that was the newest at this time is kept, and so are all later ones.
    """
    delta_log = DeltaLogFiles(filesystem, partition_directory)
    last = min(first_unpacked, delta_log.newest_version)
    needed = TableVersions(delta_log, table=partition_directory, newest=last).first_where(
        lambda bounds: bounds.end_offset > gone_offset or parse_timestamp(bounds.timestamp) > before_ms
    )
    cutoff = last if needed is None else DeltaVersion(needed - 1)
    oldest, newest = delta_log.oldest_version, delta_log.newest_version
    if not any(oldest <= version <= cutoff for version in delta_log.checkpoint_versions):
        # A checkpoint before a gap, such as a power cut leaves, cannot be the start of the remaining versions.
        return VacuumReport(oldest_version=oldest, newest_version=newest, reason="no checkpoint is old enough")
    return _expire_below(filesystem, partition_directory, delta_log, cutoff, dry_run=False)


def _expire_below(
    filesystem: Filesystem, partition_directory: str, delta_log: DeltaLogFiles, cutoff: DeltaVersion, *, dry_run: bool
) -> VacuumReport:
    base, newest = _find_checkpoints(filesystem, partition_directory, delta_log, cutoff)
    commits = sorted(delta_log.loose_versions)
    plan = plan_vacuum(
        cutoff=cutoff,
        commits=commits,
        packs=delta_log.packs,
        checkpoints=delta_log.checkpoint_versions,
        base_checkpoint=base,
        newest_checkpoints=newest,
    )
    if isinstance(plan, NothingToExpire):
        return VacuumReport(
            oldest_version=delta_log.oldest_version, newest_version=delta_log.newest_version, reason=plan.reason
        )
    _check_no_gap(delta_log, plan)
    paths = [f"{delta_log.directory}/{name}" for name in _names_of(plan)]
    report = VacuumReport(
        versions_expired=count_expired(plan, commits=commits, packs=delta_log.packs),
        files_removed=len(paths),
        bytes_freed=sum(map(filesystem.file_size, paths)),
        oldest_version=plan.oldest_version,
        newest_version=delta_log.newest_version,
    )
    if not dry_run:
        VACUUM_BEFORE_UNLINK.reach()
        packs = {f"{delta_log.directory}/{print_pack_name(pack)}" for pack in plan.packs[1:]}
        for path in paths:
            if path in packs:  # Otherwise a power cut could undo only an earlier removal, which would leave a gap.
                sync_names(filesystem, delta_log.directory)
            filesystem.remove(path)
            VACUUM_AFTER_UNLINK.reach()
        sync_names(filesystem, delta_log.directory)
    return report


def _find_checkpoints(
    filesystem: Filesystem, directory: str, delta_log: DeltaLogFiles, cutoff: DeltaVersion
) -> tuple[DeltaVersion | None, list[DeltaVersion]]:
    """Return the newest valid checkpoint at or below the cutoff, and the newest ones that recovery could use."""
    base: DeltaVersion | None = None
    newest: list[DeltaVersion] = []
    for version in delta_log.checkpoint_versions:
        is_wanted_to_start = len(newest) < CHECKPOINTS_KEPT
        is_wanted_as_base = base is None and version <= cutoff
        if not is_wanted_to_start and not is_wanted_as_base:
            continue
        try:
            checkpoint = delta_log.read_checkpoint(version)
        except DamageError:
            continue  # a corrupt checkpoint is no reason to keep anything
        if is_wanted_as_base:
            base = version
        if is_wanted_to_start and _has_segment_data(filesystem, directory, checkpoint):
            newest.append(version)
    return base, newest


def _has_segment_data(filesystem: Filesystem, directory: str, checkpoint: Checkpoint) -> bool:
    """Return whether the checkpoint's segments are complete. Without syncs, a power cut may have shortened them."""
    try:
        return all(filesystem.file_size(f"{directory}/{entry.name}") >= entry.size for entry in checkpoint.segments)
    except FileNotFoundError:
        return False


def _check_no_gap(delta_log: DeltaLogFiles, plan: VacuumPlan) -> None:
    """Raise if a version to keep is missing, because the older versions may then be needed for recovery."""
    oldest = delta_log.oldest_version
    if oldest > plan.oldest_version:
        raise DamageError(
            f"{delta_log.directory}: delta version {oldest - 1} is missing, though later ones exist",
            hint=f"{REPAIR_FROM_BACKUP}; no version expires until then",
            needs_backup=True,
        )


def _names_of(plan: VacuumPlan) -> Iterator[str]:
    """Return the names of the files to remove, lowest version first."""
    names = [(version, print_commit_name(version)) for version in plan.commits]
    names += [(version, print_checkpoint_name(version)) for version in plan.checkpoints]
    names += [(pack.first_version, print_pack_name(pack)) for pack in plan.packs]
    return (name for _, name in sorted(names))
