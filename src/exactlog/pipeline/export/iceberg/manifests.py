"""Reads the manifests of an Iceberg table, and writes those of a new snapshot."""

import sys
from collections import defaultdict
from collections.abc import Collection, Sequence

from pyiceberg.manifest import ManifestEntry, ManifestEntryStatus, ManifestFile
from pyiceberg.table import Table, Transaction
from pyiceberg.table.snapshots import Operation, Snapshot, Summary
from pyiceberg.table.update import SetSnapshotRefUpdate, TableUpdate, UpdatesAndRequirements
from pyiceberg.table.update.snapshot import _MergeAppendFiles
from pyiceberg.typedef import EMPTY_DICT

from exactlog.pipeline.export.iceberg.io import path_of


class Manifests:
    """Reads each manifest and manifest list once, because they never change."""

    def __init__(self) -> None:
        self._lists: dict[str, list[ManifestFile]] = {}
        self._current: dict[str, list[ManifestEntry]] = {}
        self._paths: dict[str, list[str]] = {}  # Of older manifests, only the paths of the files are kept.

    def current(self, table: Table) -> list[tuple[ManifestFile, list[ManifestEntry]]]:
        """Return the manifests of the current snapshot that have live files, each with the entries of those."""
        found = []
        for manifest in self.listed(table, table.current_snapshot()):
            if _has_live_files(manifest):
                entries = self._current.get(manifest.manifest_path) or self._read(table, manifest)
                found.append((manifest, entries))
        self._current = {manifest.manifest_path: entries for manifest, entries in found}
        return found

    def listed(self, table: Table, snapshot: Snapshot | None) -> list[ManifestFile]:
        if snapshot is None:
            return []
        if snapshot.manifest_list not in self._lists:
            self._lists[snapshot.manifest_list] = snapshot.manifests(table.io)
        return self._lists[snapshot.manifest_list]

    def reachable(self, table: Table, snapshots: Sequence[Snapshot]) -> set[str]:
        """Return the paths of all files that some snapshots need."""
        paths = {path_of(snapshot.manifest_list) for snapshot in snapshots}
        manifests = {each.manifest_path: each for snapshot in snapshots for each in self.listed(table, snapshot)}
        for url, manifest in manifests.items():
            if url not in self._paths and _has_live_files(manifest):
                self._read(table, manifest)
            paths.add(path_of(url))
            paths.update(self._paths.get(url, ()))
        return paths

    def retain(self, paths: Collection[str]) -> None:
        """Forget all other manifests and lists."""
        self._lists = {url: each for url, each in self._lists.items() if path_of(url) in paths}
        self._paths = {url: each for url, each in self._paths.items() if path_of(url) in paths}

    def _read(self, table: Table, manifest: ManifestFile) -> list[ManifestEntry]:
        entries = manifest.fetch_manifest_entry(table.io)
        self._paths[manifest.manifest_path] = [sys.intern(path_of(each.data_file.file_path)) for each in entries]
        return entries


class NewSnapshot(_MergeAppendFiles):
    """A snapshot that may add and remove files.

    pyiceberg's own overwrite reads every manifest twice, never merges them, and cannot be a `replace`, which streaming
    readers skip.
    """

    def __init__(
        self,
        operation: Operation,
        transaction: Transaction,
        table: Table,
        manifests: Manifests,
        summary: dict[str, str],
    ) -> None:
        counted_as = Operation.OVERWRITE if operation == Operation.REPLACE else operation
        super().__init__(counted_as, transaction, table.io, snapshot_properties=summary)
        self._stated_operation = operation
        self._table = table
        self._known = manifests
        self._kept = list(filter(_has_live_files, manifests.listed(table, table.current_snapshot())))
        self._removed: list[ManifestEntry] = []

    def remove(self, urls: Collection[str]) -> None:
        """Remove data files. The other files of their manifests move to one new manifest for each partition spec."""
        moved: dict[int, list[ManifestEntry]] = defaultdict(list)
        for manifest, entries in self._known.current(self._table) if urls else ():
            if not any(entry.data_file.file_path in urls for entry in entries):
                continue
            self._kept.remove(manifest)
            for entry in entries:
                if entry.data_file.file_path in urls:
                    self._remove_entry(entry)
                else:
                    moved[manifest.partition_spec_id].append(entry)
        for spec_id, entries in moved.items():
            with self.new_manifest_writer(self.spec(spec_id)) as writer:
                for entry in entries:
                    writer.existing(entry)
            self._kept.insert(0, writer.to_manifest_file())

    def _remove_entry(self, entry: ManifestEntry) -> None:
        self.delete_data_file(entry.data_file)
        self._removed.append(
            ManifestEntry.from_args(
                status=ManifestEntryStatus.DELETED,
                snapshot_id=self.snapshot_id,
                sequence_number=entry.sequence_number,
                file_sequence_number=entry.file_sequence_number,
                data_file=entry.data_file,
            )
        )

    def _commit(self) -> UpdatesAndRequirements:
        updates, requirements = super()._commit()
        return tuple(map(self._with_branch_retention, updates)), requirements

    def _with_branch_retention(self, update: TableUpdate) -> TableUpdate:
        """Repeat the retention of the branch, which pyiceberg drops when it moves the branch."""
        if not isinstance(update, SetSnapshotRefUpdate) or (ref := self._table.refs().get(update.ref_name)) is None:
            return update
        names = ("min_snapshots_to_keep", "max_snapshot_age_ms", "max_ref_age_ms")
        return update.model_copy(update={name: getattr(ref, name) for name in names})

    def _existing_manifests(self) -> list[ManifestFile]:
        return self._kept

    def _deleted_entries(self) -> list[ManifestEntry]:
        return self._removed

    def _build_delete_files_partition_predicate(self) -> None:
        """Skip the filter with which pyiceberg would search for the removed files."""

    def _summary(self, snapshot_properties: dict[str, str] = EMPTY_DICT) -> Summary:
        return Summary(self._stated_operation, **super()._summary(snapshot_properties).additional_properties)


def _has_live_files(manifest: ManifestFile) -> bool:
    return manifest.has_added_files() or manifest.has_existing_files()
