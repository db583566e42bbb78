"""Packs old delta commits losslessly: ten files into one, and those packs into packs of a hundred and a thousand.

The pack is written to a temporary file, synced, linked to its name and made durable. Only then are the smaller packs
and the loose files removed. A crash leaves both copies, which are identical, and the old ones are removed when the
partition is next opened. Concurrent readers find each commit in one place or the other.

`merging` combines the packs of a thousand into larger ones.
"""

import logging
from collections.abc import Iterator

from msgspec import Struct

from exactlog.core.deltalog.commit_format import DecodedCommit
from exactlog.core.deltalog.compacted_format import encode_line
from exactlog.core.deltalog.compressed_format import compress_lines
from exactlog.core.deltalog.log_path import CompactedName, print_checkpoint_name, print_commit_name
from exactlog.core.deltalog.version_cleanup import (
    PACK_VERSIONS,
    PackPlan,
    find_first_unpacked,
    find_superfluous_checkpoints,
    find_unfinished_packs,
    plan_pack,
)
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.merging import finish_merge
from exactlog.storage.deltalog.pack_files import print_pack_name, publish_pack
from exactlog.storage.deltalog.usage import DeltaLogUsage
from exactlog.storage.fault_points import PACK_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import SyncFailedError, sync_names
from exactlog.storage.fs.filesystem import Filesystem

_logger = logging.getLogger(__name__)


class PackingProgress(Struct, frozen=True):
    """Tracks how far a partition is packed, so that planning the next pack needs no I/O.

    Attributes:
        first_version: the first version of the next range to pack.
        oldest_version: the start of the gap-free history.
    """

    first_version: DeltaVersion
    oldest_version: DeltaVersion
    pack_versions: int = PACK_VERSIONS

    @classmethod
    def of(cls, delta_log: DeltaLogFiles, *, pack_versions: int = PACK_VERSIONS) -> PackingProgress:
        """Derive the progress from a listing. A range whose packing was interrupted comes next."""
        newest_version, runs = delta_log.newest_version, delta_log.versions.runs
        # After a power cut, the newest version may have only a checkpoint. The next version then starts a new run.
        is_continued = bool(runs) and runs[-1].last_version == newest_version
        oldest_version = runs[-1].first_version if is_continued else DeltaVersion(newest_version + 1)
        first_version = find_first_unpacked(
            delta_log.loose_versions,
            oldest_version=oldest_version,
            newest_version=newest_version,
            pack_versions=pack_versions,
        )
        return cls(first_version, oldest_version, pack_versions)

    @property
    def first_unsettled(self) -> DeltaVersion:
        """The first version that is not in a full pack. Packing no longer reads the versions before it."""
        return DeltaVersion(max(self.oldest_version, self.first_version - self.first_version % self.pack_versions))

    def find_pack(
        self, *, newest_version: DeltaVersion, checkpoint_version: DeltaVersion | None, versions_keep: int
    ) -> PackPlan | None:
        """Return the next range to pack, if any. See `plan_pack`."""
        return plan_pack(
            self.first_version,
            newest_version=newest_version,
            checkpoint_version=checkpoint_version,
            versions_keep=versions_keep,
            oldest_version=self.oldest_version,
            pack_versions=self.pack_versions,
        )

    def after(self, plan: PackPlan) -> PackingProgress:
        """Return the progress after a range has been packed."""
        return PackingProgress(DeltaVersion(plan.last_version + 1), self.oldest_version, self.pack_versions)


def find_pack(delta_log: DeltaLogFiles, *, versions_keep: int, pack_versions: int = PACK_VERSIONS) -> PackPlan | None:
    """Return the next range to pack in a directory, if any."""
    checkpoint = delta_log.newest_checkpoint()
    return PackingProgress.of(delta_log, pack_versions=pack_versions).find_pack(
        newest_version=delta_log.newest_version,
        checkpoint_version=None if checkpoint is None else checkpoint.version,
        versions_keep=versions_keep,
    )


def pack(
    filesystem: Filesystem,
    partition_directory: str,
    *plans: PackPlan,
    compresses: bool = False,
    since: DeltaVersion | None = None,
) -> DeltaLogUsage:
    """Pack ranges of versions, then remove their loose files and the checkpoints that are no longer needed. Blocks.

    Each commit is first validated, checked against its predecessor, and compared with its other copies. The directory
    is listed only once for all ranges. Set `compresses` only if the table's format version allows it. See
    `find_superfluous_checkpoints` for `since`.

    Returns:
        The change in the directory's files.

    Raises:
        DamageError: a commit is corrupt, missing, or differs from its copy. Nothing in its range was removed.
        SyncFailedError: a pack may or may not exist after a crash.
        OSError: a file could not be read, written or removed. No partial pack was published.
    """
    delta_log = DeltaLogFiles(filesystem, partition_directory)
    kept_from = delta_log.fallback_checkpoint_version()
    change = DeltaLogUsage()
    for plan in plans:
        name = CompactedName(first_version=plan.first_version, last_version=plan.last_version)
        if any(other.contains(name) for other in delta_log.packs):
            continue  # After a repair has unpacked old versions, packing visits all later ranges again.
        _write_pack(filesystem, delta_log, plan, compresses=compresses)
        if name not in delta_log.packs:
            change.add(files=1, size_bytes=filesystem.file_size(delta_log.pack_path(name)))
        PACK_BEFORE_UNLINK.reach()
        checkpoints = find_superfluous_checkpoints(
            plan, delta_log.checkpoint_versions, kept_from=kept_from, since=since
        )
        for replaced in (*map(print_checkpoint_name, checkpoints), *_replaced_by(name, delta_log)):
            change.remove_file(filesystem, f"{delta_log.directory}/{replaced}")
        _logger.debug("%s: packed versions %d to %d", delta_log.directory, plan.first_version, plan.last_version)
    return change


def finish_packing(filesystem: Filesystem, partition_directory: str, delta_log: DeltaLogFiles) -> None:
    """Remove the files that interrupted packings left, and update the listing. Blocks.

    This cannot wait for the next packing, because an idle partition has none. A failure is only logged, because the
    remaining files do no harm to reads or appends.

    Raises:
        SyncFailedError: a pack may or may not exist after a crash.
    """
    for plan in find_unfinished_packs(delta_log.loose_versions, delta_log.packs):
        try:
            finish_pack(filesystem, partition_directory, plan)
        except SyncFailedError:
            raise
        except (DamageError, OSError) as error:
            _logger.error(
                "cannot finish packing versions %d to %d: %s; run `exactlog log verify %s` for details",
                plan.first_version,
                plan.last_version,
                error,
                partition_directory,
            )
        delta_log.list_names()


def finish_pack(filesystem: Filesystem, partition_directory: str, plan: PackPlan) -> None:
    """Remove the files that an existing pack replaces. Blocks, and raises as `pack` does."""
    delta_log = DeltaLogFiles(filesystem, partition_directory)
    if any(plan.first_version <= version <= plan.last_version for version in delta_log.loose_versions):
        pack(filesystem, partition_directory, plan)
    else:
        finish_merge(filesystem, delta_log, CompactedName(plan.first_version, plan.last_version))


def _replaced_by(name: CompactedName, delta_log: DeltaLogFiles) -> Iterator[str]:
    """Yield the files that a pack replaces. The loose ones are last, because they mark its packing as unfinished."""
    yield from map(print_pack_name, filter(name.contains, delta_log.packs))
    for version in map(DeltaVersion, range(name.first_version, name.last_version + 1)):
        if version in delta_log.loose_versions:
            yield print_commit_name(version)


def _write_pack(filesystem: Filesystem, delta_log: DeltaLogFiles, plan: PackPlan, *, compresses: bool) -> None:
    name = CompactedName(first_version=plan.first_version, last_version=plan.last_version)
    commits = _checked_commits(delta_log, plan)
    if name not in delta_log.packs:
        lines = (encode_line(found.commit) for found in commits)
        publish_pack(filesystem, delta_log.directory, name, compress_lines(lines) if compresses else lines)
    else:  # an interrupted packing already wrote it, so only validate
        for _ in commits:
            pass
        delta_log.check_pack(name)
        sync_names(filesystem, delta_log.directory)  # the process may have been killed before it synced the name


def _checked_commits(delta_log: DeltaLogFiles, plan: PackPlan) -> Iterator[DecodedCommit]:
    """Yield a range's commits, checking that each is valid, equals its copies and follows its predecessor."""
    before: DecodedCommit | None = None
    for version in map(DeltaVersion, range(plan.first_version, plan.last_version + 2)):
        copies = delta_log.read_copies(version)
        if not copies:
            if version > plan.last_version:
                return
            raise DamageError(
                f"{delta_log.directory}: delta version {version} is missing, though later ones exist",
                hint=f"{REPAIR_FROM_BACKUP}; packing stops until then",
                needs_backup=True,
            )
        (path, found), *others = copies.items()
        for other_path, other in others:
            if other != found:
                raise DamageError(
                    f"{other_path} and {path} hold different commits for delta version {version}",
                    hint="keep the one that matches the next version's prev_crc, and remove the other",
                )
        if before is not None and found.commit.prev_crc != before.chain_crc:
            raise DamageError(
                f"{path}: delta version {version} does not follow from version {version - 1}: its prev_crc is "
                f"{found.commit.prev_crc}, not {before.chain_crc}",
                hint=f"{REPAIR_FROM_BACKUP}; packing stops until then",
                needs_backup=True,
            )
        if version <= plan.last_version:
            yield found
        before = found
