"""Reads the checkpoints and delta commits in a partition's `_delta_log` directory.

A delta commit is stored in its own ("loose") file or in a pack. Packing and vacuum may run concurrently with a reader.
If a listed file has disappeared, the reader lists the directory again, and retries for as long as the packs change.
"""

import errno
import os
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import accumulate, islice

from msgspec import Struct

from exactlog.core.deltalog.checkpoint_format import Checkpoint, decode_checkpoint
from exactlog.core.deltalog.commit_format import DecodedCommit, decode_commit
from exactlog.core.deltalog.compacted_format import MergedPack, Pack, checked_blocks, encode_line
from exactlog.core.deltalog.compressed_format import is_compressed
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CheckpointName,
    CommitName,
    CompactedName,
    is_temporary_name,
    parse_delta_log_name,
    print_checkpoint_name,
    print_commit_name,
)
from exactlog.core.deltalog.version_cleanup import CHECKPOINTS_KEPT, PACK_VERSIONS
from exactlog.core.deltalog.version_ranges import VersionRanges
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.limits import PACKS_OPEN_MAX
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP, RESTORE_WHOLE_BACKUP
from exactlog.storage.deltalog.pack_files import print_pack_name, publish_pack
from exactlog.storage.fs.filesystem import Filesystem


class DamagedCheckpoint(Struct, frozen=True):
    """An unusable checkpoint. An older checkpoint or a full replay yields the same table."""

    version: DeltaVersion
    reason: str


class DeltaLogFiles:
    """A cached listing of a `_delta_log` directory. Files are read on demand.

    Attributes:
        directory: the path of `_delta_log`.
        loose_versions: the versions that have their own file.
        packs: the packs, sorted by first version.
        versions: all versions, loose or packed.
        checkpoint_versions: the versions that have a checkpoint, newest first.
        temporary_names: the names of unpublished temporary files.

    Raises:
        DamageError: the directory is missing or holds no version.
    """

    def __init__(self, filesystem: Filesystem, partition_directory: str) -> None:
        self._filesystem = filesystem
        self.directory = f"{partition_directory}/{DELTA_LOG_DIRECTORY}"
        self._open_packs: OrderedDict[CompactedName, Pack | MergedPack] = OrderedDict()
        self.list_names()
        if len(self.versions.runs) > 1:  # a concurrent packing can make one listing show a gap
            self.list_names()
        if not self.versions and not self.checkpoint_versions:
            raise DamageError(
                f"{self.directory} holds neither a delta commit nor a checkpoint",
                hint=f"remove the partition's directory if it never held data; otherwise {RESTORE_WHOLE_BACKUP}",
                needs_backup=True,
            )

    def list_names(self) -> None:
        """List the directory again.

        Raises:
            DamageError: the directory is missing.
        """
        try:
            names = self._filesystem.list_names(self.directory)
        except FileNotFoundError:
            raise DamageError(f"{self.directory} is missing", hint=RESTORE_WHOLE_BACKUP, needs_backup=True) from None
        parsed = [parse_delta_log_name(name) for name in names]
        self.loose_versions = {name.version for name in parsed if isinstance(name, CommitName)}
        self.packs = sorted((name for name in parsed if isinstance(name, CompactedName)), key=_first_version)
        self.checkpoint_versions = sorted(
            (name.version for name in parsed if isinstance(name, CheckpointName)), reverse=True
        )
        self.temporary_names = [name for name in names if is_temporary_name(name)]
        self.versions = VersionRanges(self.loose_versions, self.packs)
        self._has_checkpoint = frozenset(self.checkpoint_versions)
        self._packs_end = list(accumulate((pack.last_version for pack in self.packs), max))

    @property
    def newest_version(self) -> DeltaVersion:
        """The highest version that has a delta commit or a checkpoint."""
        return max([*self.checkpoint_versions[:1], *(run.last_version for run in self.versions.runs[-1:])])

    @property
    def oldest_version(self) -> DeltaVersion:
        """The start of the newest unbroken run of versions. A checkpoint substitutes for its version's commit."""
        oldest = DeltaVersion(self.newest_version + 1)
        while True:
            below = DeltaVersion(oldest - 1)
            run = self.versions.run_of(below)
            if run is not None:
                oldest = run.first_version
            elif below in self._has_checkpoint:
                oldest = below
            else:
                return oldest

    # --- checkpoints --------------------------------------------------------------------------------------------

    def checkpoints(self) -> Iterator[Checkpoint | DamagedCheckpoint]:
        """Yield the checkpoints lazily, newest first."""
        while True:
            listed = self.checkpoint_versions
            try:
                yield from self._read_checkpoints()
            except FileNotFoundError:  # newer checkpoints have replaced this one
                self.list_names()
                if self.checkpoint_versions == listed:
                    raise
            else:
                return

    def _read_checkpoints(self) -> Iterator[Checkpoint | DamagedCheckpoint]:
        for version in self.checkpoint_versions:
            try:
                yield self.read_checkpoint(version)
            except DamageError as error:
                yield DamagedCheckpoint(version, str(error))

    def newest_checkpoint(self) -> Checkpoint | None:
        """Return the newest valid checkpoint, or None if there is none."""
        return next((found for found in self.checkpoints() if isinstance(found, Checkpoint)), None)

    def valid_checkpoints(self, versions: Iterable[DeltaVersion]) -> Iterator[Checkpoint]:
        """Yield the checkpoints of these versions lazily, and skip the corrupt or deleted ones."""
        for version in versions:
            try:
                yield self.read_checkpoint(version)
            except DamageError, FileNotFoundError:
                continue

    def fallback_checkpoint_version(self) -> DeltaVersion:
        """Return the version from which all checkpoints must be kept: the second newest valid one, or else 0."""
        newest = list(islice(self.valid_checkpoints(self.checkpoint_versions), CHECKPOINTS_KEPT))
        return newest[-1].version if len(newest) == CHECKPOINTS_KEPT else DeltaVersion(0)

    def read_checkpoint(self, version: DeltaVersion) -> Checkpoint:
        """Read a version's checkpoint.

        Raises:
            DamageError: the checkpoint is corrupt.
            FileNotFoundError: the version has no checkpoint.
        """
        path = f"{self.directory}/{print_checkpoint_name(version)}"
        return decode_checkpoint(self._filesystem.read_file(path), path_hint=path)

    def checkpoint_size(self, version: DeltaVersion) -> int:
        """Return the size of a version's checkpoint in bytes."""
        return self._filesystem.file_size(f"{self.directory}/{print_checkpoint_name(version)}")

    # --- commits ------------------------------------------------------------------------------------------------

    def read_commit(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        """Return a version's delta commit and its encoded size in bytes.

        The loose file is preferred. A copy in a pack is used if that file is missing or corrupt.

        Raises:
            DamageError: the commit is missing or corrupt.
        """
        packs_before = None
        while True:
            try:
                return self._read_any(version)
            except FileNotFoundError as error:
                if self.packs == packs_before:
                    raise DamageError(
                        f"{error.filename}: delta version {version} is missing, though later ones exist",
                        hint=f"{REPAIR_FROM_BACKUP}; later versions cannot be trusted until then",
                        needs_backup=True,
                    ) from None
            packs_before = self.packs
            self.list_names()

    def read_copies(self, version: DeltaVersion) -> dict[str, DecodedCommit]:
        """Return every copy of a version's delta commit by file path, with the loose file first.

        Raises:
            DamageError: a copy is corrupt.
            OSError: a copy cannot be read.
        """
        copies = {}
        if version in self.loose_versions:
            copies[self._path_of(version)] = self._read_loose(version)[0]
        for pack in self._packs_of(version):
            copies[self.pack_path(pack)] = self.open_pack(pack).read(version)[0]
        return copies

    def read_next(self, version: DeltaVersion) -> DecodedCommit | None:
        """Return the commit that follows the newest known version, or None if it has not been published yet.

        Only the loose file is tried. The directory is listed again only if the previous version's loose file has
        disappeared too, as it does after packing.

        Args:
            version: one more than a version that is known to exist.

        Raises:
            DamageError: the commit is corrupt.
        """
        try:
            found, _ = self._read_loose(version)
        except FileNotFoundError:
            if self._filesystem.exists(self._path_of(DeltaVersion(version - 1))):
                return None
            self.list_names()
            return self.read_commit(version)[0] if version in self.versions else None
        if version not in self.versions:
            self.loose_versions.add(version)
            self.versions.add_newest(version)
        return found

    def commits_after(self, version: DeltaVersion) -> Iterator[DecodedCommit]:
        """Yield the delta commits after a version lazily, in order.

        Raises:
            DamageError: a commit is missing or corrupt.
        """
        for number in range(version + 1, self.newest_version + 1):
            yield self.read_commit(DeltaVersion(number))[0]

    def pack_path(self, name: CompactedName) -> str:
        return f"{self.directory}/{print_pack_name(name)}"

    def open_pack(self, name: CompactedName) -> Pack | MergedPack:
        """Open a pack. The most recently used packs stay open."""
        pack = self._open_packs.get(name)
        if pack is None:
            path = self.pack_path(name)
            file = self._filesystem.open(path, read_only=True)
            if name.version_count > PACK_VERSIONS and is_compressed(file.read_at):
                pack = MergedPack(name, file.read_at, size_bytes=file.size(), path_hint=path)
            else:
                pack = Pack(name, file.read_at, path_hint=path)
            self._open_packs[name] = pack
            if len(self._open_packs) > PACKS_OPEN_MAX:
                self._open_packs.popitem(last=False)
        else:
            self._open_packs.move_to_end(name)
        return pack

    def read_blocks(self, name: CompactedName) -> Iterator[bytes]:
        """Yield a pack as compressed blocks. Raises `DamageError`."""
        path = self.pack_path(name)
        return checked_blocks(name, self._filesystem.open(path, read_only=True).read_at, path_hint=path)

    def check_pack(self, name: CompactedName) -> None:
        """Raise `DamageError` unless a pack is intact and has exactly the versions in its name."""
        for _ in self.read_blocks(name):
            pass

    def _read_any(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        damage: DamageError | None = None
        if version in self.loose_versions:
            try:
                return self._read_loose(version)
            except FileNotFoundError:
                pass  # it may have been packed since the listing
            except DamageError as error:
                damage = error
        for name in self._packs_of(version):
            try:
                return self.open_pack(name).read(version)
            except FileNotFoundError:
                pass  # it may have been merged or vacuumed since the listing
            except DamageError as error:
                damage = damage or error
        if damage is not None:
            raise damage
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), self._path_of(version))

    def _read_loose(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        path = self._path_of(version)
        document = self._filesystem.read_file(path)
        return decode_commit(document, path_hint=path), len(document)

    def _path_of(self, version: DeltaVersion) -> str:
        return f"{self.directory}/{print_commit_name(version)}"

    def _packs_of(self, version: DeltaVersion) -> Iterator[CompactedName]:
        """Yield the packs that hold a version. There are several only if packs overlap."""
        index = bisect_right(self.packs, version, key=_first_version) - 1
        while index >= 0 and self._packs_end[index] >= version:
            if self.packs[index].last_version >= version:
                yield self.packs[index]
            index -= 1

    # --- removing -----------------------------------------------------------------------------------------------

    def remove_from(self, version: DeltaVersion) -> None:
        """Durably remove the commits and checkpoints at and above a version, highest first."""
        for number in sorted((found for found in self.loose_versions if found >= version), reverse=True):
            self._filesystem.remove(self._path_of(number))
        for pack in [found for found in reversed(self.packs) if found.last_version >= version]:
            self._cut_pack(pack, version)
        for number in [found for found in self.checkpoint_versions if found >= version]:
            self._filesystem.remove(f"{self.directory}/{print_checkpoint_name(number)}")
        self._filesystem.sync_directory(self.directory)
        self.list_names()

    def _cut_pack(self, pack: CompactedName, version: DeltaVersion) -> None:
        """Remove a pack, after copying its commits below `version` into a shorter pack."""
        shorter = CompactedName(first_version=pack.first_version, last_version=DeltaVersion(version - 1))
        if pack.first_version < version and shorter not in self.packs:
            found = self.open_pack(pack)
            numbers = map(DeltaVersion, range(pack.first_version, version))
            lines = (encode_line(found.read(number)[0].commit) for number in numbers)
            publish_pack(self._filesystem, self.directory, shorter, lines)
        self._filesystem.remove(self.pack_path(pack))


def _first_version(pack: CompactedName) -> DeltaVersion:
    return pack.first_version
