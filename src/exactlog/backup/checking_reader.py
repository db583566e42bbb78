"""Reads a backup for `verify`, and downloads each object only once however many extents and cuts share it."""

import threading
from pathlib import Path

from exactlog.backup.object_store import ObjectStore
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import DATA, Extent, Manifest, parse_data_name
from exactlog.core.backup.planning import LARGE_EXTENT_BYTES


class _Object:
    """What is known about one data object.

    Attributes:
        intact: its extents that have passed their checksum.
        complete: its descriptions of partitions whose files have all passed too.
    """

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.intact: set[Extent] = set()
        self.complete: set[Extent] = set()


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
                for extent in self.partition(entry).extents():
                    self._check_extent(extent)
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
