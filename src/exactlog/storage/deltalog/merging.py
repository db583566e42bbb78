"""Merges full packs into larger ones (see `core.deltalog.merge_planning`).

A merged pack is the compressed blocks of its sources, one after another, so a merge checks and copies them without
decoding every commit. The order of its changes is what makes a crash harmless:

1. Write the merged pack under a temporary name, and sync it.
2. Rename it, and sync the directory. Each version now has two copies.
3. Remove the checkpoints that are no longer needed, and sync the directory.
4. Remove the sources. If one remains after a crash, the next writer repeats the last two steps.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from exactlog.core.deltalog.log_path import CompactedName, print_checkpoint_name, print_partial_name
from exactlog.core.deltalog.merge_planning import (
    MERGED_BYTES_MAX,
    find_merged_checkpoints,
    outermost_packs,
    plan_merges,
)
from exactlog.core.deltalog.table_segments import rewritten_names
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.deltalog.usage import DeltaLogUsage
from exactlog.storage.fault_points import PACK_AFTER_RENAME, PACK_BEFORE_RENAME, PACK_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import SyncFailedError, sync_file, sync_names
from exactlog.storage.fs.filesystem import Filesystem

_logger = logging.getLogger(__name__)

_STEP_BYTES: Final = 512 * 1024


class PackMerger:
    """Merges one partition's packs in short steps. Packing and expiry may run between steps, but not during one."""

    def __init__(
        self,
        filesystem: Filesystem,
        partition_directory: str,
        *,
        pack_versions: int = PACK_VERSIONS,
        step_bytes: int = _STEP_BYTES,
    ) -> None:
        self._filesystem = filesystem
        self._partition_directory = partition_directory
        self._pack_versions = pack_versions
        self._step_bytes = step_bytes
        self._corrupt: set[CompactedName] = set()
        """Merges avoid these packs, so that one of them does not stop all merging."""

    def steps(self, *, first_unpacked: int, bytes_max: int = MERGED_BYTES_MAX) -> Iterator[DeltaLogUsage]:
        """Run the next merge, if one is due, and yield the change in the directory's files after each step. Blocks.

        Args:
            first_unpacked: the first version that is not in a full pack.
            bytes_max: the largest pack to write.

        Raises:
            SyncFailedError: the merged pack may or may not exist after a crash.
            OSError: a file could not be read, written or removed. No version was lost.
        """
        delta_log = DeltaLogFiles(self._filesystem, self._partition_directory)
        usable = [pack for pack in outermost_packs(delta_log.packs) if pack not in self._corrupt]
        for sources in plan_merges(usable, first_unpacked=first_unpacked, pack_versions=self._pack_versions):
            if sum(self._filesystem.file_size(delta_log.pack_path(pack)) for pack in sources) <= bytes_max:
                yield from self._merge(delta_log, sources)
                return

    def all_steps(self, *, first_unpacked: int, bytes_max: Callable[[], int]) -> Iterator[DeltaLogUsage]:
        """Run `steps` until no merge is due. `bytes_max` is called before each merge."""
        has_run = True
        while has_run:
            has_run = False
            for change in self.steps(first_unpacked=first_unpacked, bytes_max=bytes_max()):
                has_run = True
                yield change

    def _merge(self, delta_log: DeltaLogFiles, sources: Sequence[CompactedName]) -> Iterator[DeltaLogUsage]:
        filesystem = self._filesystem
        merged = CompactedName(sources[0].first_version, sources[-1].last_version)
        partial = f"{delta_log.directory}/{print_partial_name(print_pack_name(merged))}"
        try:
            yield from self._write(partial, self._blocks(delta_log, sources))
            # This raises if the oldest source has expired between two steps. Its versions must not come back.
            filesystem.file_size(delta_log.pack_path(sources[0]))
            PACK_BEFORE_RENAME.reach()
            filesystem.rename(partial, delta_log.pack_path(merged))
        except SyncFailedError:
            raise
        except DamageError, OSError:
            with suppress(FileNotFoundError):
                filesystem.remove(partial)
            has_expired = not filesystem.exists(delta_log.pack_path(sources[0]))
            if not has_expired and self._corrupt.isdisjoint(sources):
                raise
            yield DeltaLogUsage()  # The next merge is planned without the corrupt or expired pack.
            return
        PACK_AFTER_RENAME.reach()
        delta_log.list_names()
        change = _remove_replaced(filesystem, delta_log, merged)
        change.add(files=1, size_bytes=filesystem.file_size(delta_log.pack_path(merged)))
        _logger.debug("%s: merged versions %d to %d", delta_log.directory, merged.first_version, merged.last_version)
        yield change

    def _write(self, path: str, blocks: Iterator[bytes]) -> Iterator[DeltaLogUsage]:
        """Write and sync a file. Each step syncs its part, because one large sync would delay the group commits."""
        file = self._filesystem.open(path, create=True)
        file.truncate(0)
        position = 0
        buffered = bytearray()
        for block in blocks:
            if len(buffered) >= self._step_bytes:
                file.write_at((buffered,), position)
                sync_file(file)
                position += len(buffered)
                buffered = bytearray()
                yield DeltaLogUsage()
            buffered += block
        file.write_at((buffered,), position)
        sync_file(file)

    def _blocks(self, delta_log: DeltaLogFiles, sources: Sequence[CompactedName]) -> Iterator[bytes]:
        for previous, source in zip([None, *sources], sources, strict=False):
            try:
                yield from delta_log.read_blocks(source)
                if previous is not None:
                    _check_follows(delta_log, previous, source)
            except DamageError as error:
                self._corrupt.add(source)
                _logger.error(
                    "cannot merge a pack: %s; run `exactlog log verify %s` for details",
                    error,
                    self._partition_directory,
                )
                raise


def finish_merge(filesystem: Filesystem, delta_log: DeltaLogFiles, merged: CompactedName) -> None:
    """Check a pack that a crash left together with smaller packs of the same versions, and remove those. Blocks.

    Raises:
        DamageError: the pack is corrupt or differs from a smaller one. Nothing was removed.
        SyncFailedError, OSError: as for `PackMerger.steps`.
    """
    delta_log.check_pack(merged)
    for source in filter(merged.contains, delta_log.packs):
        last = source.last_version  # Its chain checksum covers the earlier commits.
        if delta_log.open_pack(source).read(last) != delta_log.open_pack(merged).read(last):
            raise DamageError(
                f"{delta_log.pack_path(source)} and {delta_log.pack_path(merged)} hold different commits for delta "
                f"version {last}",
                hint="keep the one that matches the next version's prev_crc, and remove the other",
            )
    _remove_replaced(filesystem, delta_log, merged)


def _check_follows(delta_log: DeltaLogFiles, previous: CompactedName, pack: CompactedName) -> None:
    before, _ = delta_log.open_pack(previous).read(previous.last_version)
    first, _ = delta_log.open_pack(pack).read(pack.first_version)
    if first.commit.prev_crc != before.chain_crc:
        raise DamageError(
            f"{delta_log.pack_path(pack)} does not follow from delta version {previous.last_version}",
            hint=REPAIR_FROM_BACKUP,
            needs_backup=True,
        )


def _remove_replaced(filesystem: Filesystem, delta_log: DeltaLogFiles, merged: CompactedName) -> DeltaLogUsage:
    sync_names(filesystem, delta_log.directory)
    PACK_BEFORE_UNLINK.reach()
    change = DeltaLogUsage()
    for version in _find_unneeded_checkpoints(delta_log, merged):
        change.remove_file(filesystem, f"{delta_log.directory}/{print_checkpoint_name(version)}")
    sync_names(filesystem, delta_log.directory)
    # A concurrent listing can miss the merged pack. With the newest source removed first, it then shows a gap and is
    # repeated. The opposite order would look like an expiry.
    for source in filter(merged.contains, reversed(delta_log.packs)):
        change.remove_file(filesystem, delta_log.pack_path(source))
    return change


def _find_unneeded_checkpoints(delta_log: DeltaLogFiles, merged: CompactedName) -> list[DeltaVersion]:
    rewritten = {}
    later = (version for version in reversed(delta_log.checkpoint_versions) if version >= merged.first_version)
    for checkpoint in delta_log.valid_checkpoints(later):
        rewritten[checkpoint.version] = rewritten_names(checkpoint.segments)
        if checkpoint.version > merged.last_version:
            break
    before = min(DeltaVersion(merged.last_version + 1), delta_log.fallback_checkpoint_version())
    return find_merged_checkpoints(rewritten, before=before)
