"""Recovery's view of a partition's delta log, and the errors that it reports about it."""

from typing import Final

from exactlog.core.deltalog.commit_format import DecodedCommit, TableMetadata
from exactlog.core.deltalog.log_path import parse_partition_directory_name, print_commit_name
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.storage.deltalog.close_marker import find_close_marker, require_newest_commits
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.deltalog.scan import is_half_written
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.settings import FLUSH_MODE_KEY, FlushMode

RESTORE_BYTES: Final = f"{REPAIR_FROM_BACKUP}; the partition stays offline because acknowledged records are missing"
RESTORE_COMMIT: Final = f"{REPAIR_FROM_BACKUP}; later versions cannot be trusted until then"


class PartitionHistory:
    """Looks up a partition's delta commits and builds errors that name them.

    Attributes:
        name: the partition's name in messages.
        directory: the partition's directory.
        delta_log: the listing of its `_delta_log`.

    Raises:
        DamageError: the partition has no delta log, or has lost its newest commit files.
    """

    def __init__(self, filesystem: Filesystem, directory: str, *, name: str) -> None:
        self.name = name
        self.directory = directory
        marker = find_close_marker(filesystem, directory)
        self.delta_log = DeltaLogFiles(filesystem, directory)
        require_newest_commits(marker, self.delta_log.newest_version, name=name)
        self._filesystem = filesystem
        self._owner = parse_partition_directory_name(directory.rpartition("/")[2])

    def find_valid_commit(self, version: DeltaVersion) -> DecodedCommit | None:
        """Return a version's delta commit, or None if it is missing or corrupt."""
        if version not in self.delta_log.versions:
            return None
        try:
            return self.delta_log.read_commit(version)[0]
        except DamageError:
            return None

    def find_removals(self, after: DeltaVersion) -> dict[str, DeltaVersion]:
        """Map each segment that a readable commit after version `after` removes to that commit's version."""
        removals = {}
        for version in map(DeltaVersion, range(after + 1, self.delta_log.newest_version + 1)):
            decoded = self.find_valid_commit(version)
            for operation in () if decoded is None else decoded.commit.operations:
                if operation.type == "remove":
                    removals[operation.segment] = version
        return removals

    def path_of(self, version: DeltaVersion) -> str:
        """Return the path of the file that holds, or should hold, a delta commit."""
        file_name = print_commit_name(version)
        if version not in self.delta_log.loose_versions:
            packs = (pack for pack in self.delta_log.packs if pack.first_version <= version <= pack.last_version)
            file_name = next(map(print_pack_name, packs), file_name)
        return f"{self.delta_log.directory}/{file_name}"

    def may_be_lost(self, version: DeltaVersion) -> bool:
        """Return whether a power cut could explain a missing or corrupt commit file that was not synced.

        Packed versions and all versions before them were synced.
        """
        if any(pack.last_version >= version for pack in self.delta_log.packs):
            return False
        try:
            return self.is_torn(version)
        except FileNotFoundError:
            return True

    def is_torn(self, version: DeltaVersion) -> bool:
        """Return whether a version's own commit file is incomplete in a way that a power cut can explain."""
        return is_half_written(self._filesystem.read_file(self.path_of(version)))

    def find_mismatch(self, metadata: TableMetadata) -> str | None:
        """Return the reason why metadata belongs to another partition or is unsupported, or None if it is usable."""
        owner = self._owner
        if owner is not None and (metadata.partition != owner.partition or owner.topic not in (None, metadata.topic)):
            return f"it belongs to partition {metadata.topic}-{metadata.partition}"
        flush_mode = metadata.config.get(FLUSH_MODE_KEY, FlushMode.COMMIT)
        return None if flush_mode in set(FlushMode) else f"it was written in the unknown flush mode {flush_mode!r}"

    def version_error(self, version: DeltaVersion, reason: str, *, hint: str, needs_backup: bool = True) -> DamageError:
        """Build the error for a version that prevents the partition from opening."""
        return DamageError(f"{self.name}: delta version {version}: {reason}", hint=hint, needs_backup=needs_backup)

    def broken_history(self, version: DeltaVersion, error: DamageError) -> DamageError:
        """Add the file path and a hint to the table's error for a commit that does not follow the previous one."""
        return DamageError(f"{error} ({self.path_of(version)})", hint=RESTORE_COMMIT, needs_backup=True)

    def removed_bytes(self, version: DeltaVersion, reason: str, *, removed_by: DeltaVersion) -> DamageError:
        """Build the error for a version that cannot be replayed because a later version deleted its bytes."""
        return self.version_error(
            version,
            f"{reason}, because version {removed_by} removed its records",
            hint=(
                f"to restore a checkpoint of {self.delta_log.directory}, {REPAIR_FROM_BACKUP}; "
                "the producer state cannot "
                "be rebuilt without the removed records"
            ),
        )
