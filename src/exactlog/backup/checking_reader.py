"""Reads a backup for `verify`, and checks each object and list of files only once however many cuts share it."""

import threading
from collections.abc import Iterable
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from exactlog.backup.object_store import ObjectStore
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import DATA, Extent, Manifest, StoredPartition, parse_data_name
from exactlog.core.backup.file_lists import apply_changes
from exactlog.core.backup.planning import LARGE_EXTENT_BYTES


class _Base:
    """A complete description of a partition, which later cuts store their changes against.

    A file of the base is checked only when a cut needs it unchanged, because pruning may have deleted the others.

    Attributes:
        unchecked: the files that every cut so far has changed or dropped. So after the first cut, this is no larger
            than that cut's own changes.
    """

    def __init__(self, stored: StoredPartition) -> None:
        self.stored = stored
        self.lock = threading.Lock()
        self.unchecked = set(stored.files)

    def reduced_to(self, names: Iterable[str]) -> StoredPartition:
        """Return the description with only these files."""
        files = self.stored.files
        return replace(self.stored, files={name: files[name] for name in names if name in files})


class _Object:
    """What is known about one data object.

    Attributes:
        intact: its extents that have passed their checksum.
        complete: its descriptions of partitions whose files have all passed too.
        bases: its descriptions that a cut has used as a base.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.intact: set[Extent] = set()
        self.complete: set[Extent] = set()
        self.bases: dict[Extent, _Base] = {}


class CheckingReader(BackupReader):
    """A thread-safe reader that keeps the shared objects in the directory `cache`."""

    def __init__(self, store: ObjectStore, cache: Path) -> None:
        super().__init__(store)
        self._cache = cache
        self._objects_by_cut: dict[int, dict[str, _Object]] = {}

    def check(self, manifest: Manifest) -> None:
        """Read every extent of a cut that has not been read yet. Raises `DamageError`."""
        self._check_extent(manifest.catalog)
        for entry in manifest.partitions:
            complete = self._object(entry.extent).complete
            if entry.extent not in complete:
                self._check_partition(entry.extent)
                complete.add(entry.extent)

    def forget_objects_of(self, number: int) -> None:
        """Drop the objects that were uploaded for a cut. No older cut refers to them."""
        for name in self._objects_by_cut.pop(number, {}):
            (self._cache / name).unlink(missing_ok=True)

    def read(self, extent: Extent) -> bytes:
        known = self._object(extent)
        with known.lock:
            content = super().read(extent)
            known.intact.add(extent)
        return content

    def _check_partition(self, description: Extent) -> None:
        stored = self._document(description, StoredPartition)
        if stored.base is not None:
            base = self._base(stored.base)
            apply = partial(apply_changes, base.reduced_to(stored.files), stored)
            changed = self.decode(f"{DATA}/{description.object}", apply)
            self._check_unchanged_files(base, stored)
            stored = changed
        for extent in stored.extents():  # outside the base's lock, so that cuts download their changes in parallel
            self._check_extent(extent)

    def _check_unchanged_files(self, base: _Base, changes: StoredPartition) -> None:
        with base.lock:
            unchanged = base.unchecked.difference(changes.files, changes.dropped)
            for name in sorted(unchanged):
                for extent in base.stored.files[name]:
                    self._check_extent(extent)
            base.unchecked -= unchanged

    def _base(self, extent: Extent) -> _Base:
        known = self._object(extent)
        with known.lock:
            if extent not in known.bases:
                known.bases[extent] = _Base(self._document(extent, StoredPartition))
            return known.bases[extent]

    def _check_extent(self, extent: Extent) -> None:
        known = self._object(extent)
        with known.lock:
            if extent not in known.intact:
                self.read(extent)

    def _object(self, extent: Extent) -> _Object:
        objects = self._objects_by_cut.setdefault(parse_data_name(extent.object) or 0, {})
        return objects.get(extent.object) or objects.setdefault(extent.object, _Object())

    def _download(self, name: str, span: range) -> bytes | None:
        if len(span) >= LARGE_EXTENT_BYTES:  # It has an object of its own.
            return self.store.read(name, span)
        path = self._cache / name.removeprefix(f"{DATA}/")
        if not path.exists():
            content = self.store.read(name)
            if content is None:
                return None
            temporary = path.with_suffix(".tmp")  # A full disk must not look like a truncated object.
            temporary.write_bytes(content)
            temporary.rename(path)
        with path.open("rb") as file:
            file.seek(span.start)
            return file.read(len(span))
