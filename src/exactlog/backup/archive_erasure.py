"""Erases the records of some keys from a finished part of an archive.

Objects never change, so the part gets a new cut without those records. The old cut and its objects are deleted only
after the new one has been read back and published. Readers use the newest cut, so a crash leaves one whole copy, and
the next erasure deletes whatever that copy does not use.

If two erasures write the same cut, one fails to create the manifest. It then starts again from the other's cut.
"""

from collections.abc import Callable, Iterator
from functools import partial

from msgspec.structs import replace

from exactlog.backup.archive_table import ArchiveTable
from exactlog.backup.cut_filesystem import CutFilesystem
from exactlog.backup.object_store import ObjectStore
from exactlog.backup.pruning import prune
from exactlog.backup.reader import BackupReader
from exactlog.backup.uploader import Uploader
from exactlog.backup.verify import verify_archive
from exactlog.core.backup.backup_format import (
    CUTS,
    DATA,
    Extent,
    Manifest,
    PartitionEntry,
    encode_document,
    encode_manifest,
    print_cut_name,
)
from exactlog.core.deltalog.log_path import is_temporary_name, print_temporary_name
from exactlog.core.group.key_filter import KeyFilter
from exactlog.core.log.positions import EpochStart
from exactlog.core.protocol.messages.delete_records import ErasureStatus, KeyErasure
from exactlog.core.record.batch_format import BatchHeader, decode_header
from exactlog.storage.deltalog.table_reader import TableReader


def search_part(store: ObjectStore, erasure: KeyErasure, *, progress: Callable[[], None]) -> ErasureStatus:
    """Report the keys' records as a broker does."""
    cut = _Cut(store, progress)
    found = KeyFilter(erasure)
    for entry in cut.entries:
        for header, batch in cut.batches(entry):
            found.search(header, batch, log_start=0)
    return ErasureStatus(record_count=0, matches=found.matches, has_originals=found.has_originals)


def erase_from_part(store: ObjectStore, erasure: KeyErasure, *, progress: Callable[[], None]) -> None:
    """Return once the newest cut lacks the selected records. `delete_old_cuts` must follow."""
    while True:
        cut = _Cut(store, progress)
        selection = KeyFilter(erasure)
        changed = [each for each in cut.entries if any(selection.selects_any(*batch) for batch in cut.batches(each))]
        if not changed:
            return
        manifest = cut.write_without(erasure, changed)
        verify_archive(store, manifest, lambda _done, _total: progress())
        store.create(f"{CUTS}/{print_cut_name(manifest.number)}", encode_manifest(manifest))


def delete_old_cuts(store: ObjectStore) -> None:
    """Delete every cut but the newest, the objects that it does not use, and a killed writer's temporary files.

    A later cut's files stay, because another erasure may be writing them. They lack the records that this cut lacks.
    """
    reader = BackupReader(store)
    newest = reader.choose()
    prune(reader, before_ms=newest.time_ms)
    later = print_temporary_name(print_cut_name(newest.number + 1)).removesuffix(".tmp")  # Names sort by cut.
    if abandoned := [f"{DATA}/{name}" for name in store.sizes(DATA) if is_temporary_name(name) and name < later]:
        store.delete(abandoned)


class _Cut:
    """The newest cut of a part. `entries` are the archived topic's partitions."""

    def __init__(self, store: ObjectStore, progress: Callable[[], None]) -> None:
        self._reader = BackupReader(store)
        self._progress = progress
        self.manifest = self._reader.choose()
        self.entries = [each for each in self.manifest.partitions if each.topic in self.manifest.topics]
        self._files = CutFilesystem(self._reader, self.manifest)

    def batches(self, entry: PartitionEntry) -> Iterator[tuple[BatchHeader, bytes]]:
        for batch in self._table(entry).read_batches():
            self._progress()
            yield batch.header, batch.content

    def write_without(self, erasure: KeyErasure, changed: list[PartitionEntry]) -> Manifest:
        """Upload the next cut, and return its manifest.

        Small files share objects. So the other partitions keep only the objects that hold nothing of a changed one.
        """
        old, uploader, selection = self.manifest, Uploader(self._reader.store), KeyFilter(erasure)
        uploader.number = old.number + 1
        replaced = [extent for entry in changed for extent in (entry.extent, *self._reader.partition(entry).extents())]
        move = partial(self._move, uploader, {extent.object for extent in replaced})
        entries = []
        for entry in old.partitions:
            if entry in changed:
                document = self._filter(entry, selection, uploader)
            else:
                stored = self._reader.partition(entry)
                files = {name: tuple(map(move, extents)) for name, extents in stored.files.items()}
                document = encode_document(replace(stored, files=files))
            entries.append(replace(entry, extent=uploader.add(document)))
        manifest = replace(
            old,
            writer=uploader.writer,
            number=uploader.number,
            time_ms=old.time_ms + 1,
            catalog=move(old.catalog),
            partitions=tuple(entries),
            records=old.records - selection.removed,
        )
        uploader.flush()
        return replace(manifest, size_bytes=sum(extent.size for extent in self._reader.extents(manifest)))

    def _move(self, uploader: Uploader, deleted: set[str], extent: Extent) -> Extent:
        return uploader.add(self._reader.read(extent)) if extent.object in deleted else extent

    def _filter(self, entry: PartitionEntry, selection: KeyFilter, uploader: Uploader) -> bytes:
        """Upload a partition without the selected records, and return its description."""
        snapshot = self._table(entry).snapshot()
        table = ArchiveTable(uploader, range(snapshot.log_start_offset, snapshot.next_offset))
        for header, batch in self.batches(entry):
            rest = selection.remove(header, batch)
            table.add([(decode_header(rest), rest)])
        table.seal()
        epochs = [EpochStart(each.epoch, each.start_offset) for each in snapshot.leader_epochs]
        return encode_document(table.describe(snapshot.metadata, epochs, uploader))

    def _table(self, entry: PartitionEntry) -> TableReader:
        return TableReader(self._files, f"{self._files.root}/{entry.directory}")
