"""A directory or a bucket's prefix that holds a topic's history in numbered parts. Each part is a whole archive.

A part is finished once it has a manifest, and only the last one can be unfinished. Its label is a conditional write, so
of two commands that want the same number, one gets it.

After a part's manifest, its command writes an index of all parts so far. A reader therefore needs a few requests
however many parts there are, and a deleted part is an error instead of the end of the history. A crash can leave the
newest part out of the index, so readers also look for the one after it.

An archive of 2.1.0 is part 1 of its location, and stays at the top level.
"""

from collections.abc import Sequence
from functools import cached_property, partial
from typing import Final

from exactlog.backup.errors import BackupConflictError
from exactlog.backup.object_store import ObjectStore
from exactlog.backup.reader import BackupReader
from exactlog.core.backup.backup_format import (
    CUTS,
    INDEXES,
    LABEL_NAME,
    LOCATION_LABEL,
    PARTS,
    PARTS_MARK,
    PARTS_MARK_CUT,
    ArchivePart,
    ArchivePlan,
    Manifest,
    decode_archive_label,
    decode_part_index,
    encode_archive_label,
    encode_part_index,
    parse_cut_name,
    print_cut_name,
)
from exactlog.core.backup.known_archives_format import KnownArchive
from exactlog.core.model.errors import NotFoundError

NEW_LOCATION: Final = "Give each topic a directory or prefix of its own, which is new or empty."


class ArchiveLocation:
    """Reads and extends one location. Calls block, and raise as those of `BackupReader` do."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self.url = store.url

    @cached_property
    def _label(self) -> bytes:
        return self.store.read_confirmed(LABEL_NAME) or b""

    @property
    def _has_part_at_top(self) -> bool:
        return decode_archive_label(self._label) is not None

    @property
    def exists(self) -> bool:
        """Whether the store held an archive when it was first read."""
        return self._label == LOCATION_LABEL or self._has_part_at_top

    def store_of(self, number: int) -> ObjectStore:
        """Return the objects of a part."""
        return self.store if number == 1 and self._has_part_at_top else _Folder(self.store, f"{PARTS}/{number:06d}")

    def manifest(self, number: int) -> Manifest | None:
        """Return the newest cut of a part, or None if it has none. An erasure replaces a part's cut."""
        reader = BackupReader(self.store_of(number))
        numbers = reader.checked_span()
        return reader.manifest(numbers[-1]) if numbers else None

    def open(self, part: ArchivePart) -> tuple[BackupReader, Manifest]:
        """Return the reader and the newest cut of a finished part. Raises `DamageError` if it is missing."""
        reader, manifest = BackupReader(self.store_of(part.number)), self.manifest(part.number)
        if manifest is None or manifest.archive != part.plan:
            raise BackupReader(self.store).damage(f"part {part.number}", "it is missing, or has been replaced")
        return reader, manifest

    def parts(self) -> list[ArchivePart]:
        """List the finished parts, oldest first."""
        if not self.exists:
            return []
        parts = []
        if newest := max(filter(parse_cut_name, self.store.sizes(INDEXES)), default=None):
            content = self.store.read_confirmed(f"{INDEXES}/{newest}") or b""
            parts = BackupReader(self.store).decode(f"{INDEXES}/{newest}", partial(decode_part_index, content))
        while (manifest := self.manifest(len(parts) + 1)) is not None and manifest.archive is not None:
            parts.append(ArchivePart(len(parts) + 1, manifest.archive, manifest.times))
        return parts

    def choose(self, *, cut: int | None = None, time_ms: int | None = None) -> list[ArchivePart]:
        """Return the parts up to a number or a time, or else all. Raises `NotFoundError` if there is none."""
        parts = self.parts()
        if not parts:
            hint = "The command that began it has trimmed nothing. Repeat that command."
            raise NotFoundError(f"the archive at {self.url} is not finished", hint=hint)
        chosen = [each for each in parts[:cut] if time_ms is None or each.plan.time_ms <= time_ms]
        if not chosen or (cut or 0) > len(parts):
            raise NotFoundError(f"{self.url} has no such part", hint="`exactlog backup list` shows its parts.")
        return parts[: chosen[-1].number]

    def unfinished(self, parts: Sequence[ArchivePart] | None = None) -> ArchivePlan | None:
        """Return the plan of the part after these finished ones, if a command has begun it."""
        number = len(self.parts() if parts is None else parts) + 1
        return decode_archive_label(self.store_of(number).read_confirmed(LABEL_NAME) or b"")

    def deletion_hint(self, number: int) -> str:
        """Say how to delete an unfinished part. The rest of the location can be the only copy of its records."""
        if (store := self.store_of(number)) is self.store:
            return f"Delete the unfinished part, which is only {self.url}/{LABEL_NAME} and {self.url}/data."
        return f"Delete the unfinished part {store.url}, and nothing else."

    def require_usable(self) -> None:
        """Raise `BackupConflictError` if the store holds a backup or other files."""
        if not self.store.is_empty() and not self.exists:  # In this order, because another command may be writing.
            found = "a backup" if self._label else "other files"
            raise BackupConflictError(f"cannot write an archive to {self.url}, which holds {found}", hint=NEW_LOCATION)

    def begin(self, number: int, plan: ArchivePlan) -> None:
        """Take a part's number for a plan, or raise `BackupConflictError` if another plan has it."""
        if not self.exists:
            self.store.create(LABEL_NAME, LOCATION_LABEL)
            self._label = self.store.read_confirmed(LABEL_NAME) or b""
        store = self.store_of(number)
        if store is not self.store and self.exists:
            self.store.create(f"{CUTS}/{print_cut_name(PARTS_MARK_CUT)}", PARTS_MARK)
            store.create(LABEL_NAME, encode_archive_label(plan))
        if decode_archive_label(store.read_confirmed(LABEL_NAME) or b"") != plan:
            raise BackupConflictError(
                f"another command has just begun part {number} of the archive at {self.url}",
                hint="Wait for it, or repeat this command to finish that part.",
            )

    def write_index(self, parts: Sequence[ArchivePart]) -> None:
        self.store.create(f"{INDEXES}/{print_cut_name(len(parts))}", encode_part_index(parts))


def describe_location(url: str, parts: Sequence[ArchivePart]) -> dict[int, KnownArchive]:
    """Summarize the parts of a location, for each partition that has offsets in them."""
    known: dict[int, KnownArchive] = {}
    for part in parts:
        for each, times in part.ranges():
            before = known.get(each.partition)
            known[each.partition] = KnownArchive(
                url=url,
                location_id=parts[0].plan.writer,
                start_offset=each.start_offset if before is None else before.start_offset,
                end_offset=each.end_offset,
                times=times if before is None else before.times.followed_by(times),
            )
    return known


class _Folder:
    """An `ObjectStore` for the objects below a folder of another."""

    def __init__(self, store: ObjectStore, folder: str) -> None:
        self.url = f"{store.url}/{folder}"
        self._store = store
        self._folder = folder

    def create(self, name: str, content: bytes) -> bool:
        return self._store.create(f"{self._folder}/{name}", content)

    def read(self, name: str, span: range | None = None) -> bytes | None:
        return self._store.read(f"{self._folder}/{name}", span)

    def read_confirmed(self, name: str) -> bytes | None:
        return self._store.read_confirmed(f"{self._folder}/{name}")

    def exists(self, name: str) -> bool:
        return self._store.exists(f"{self._folder}/{name}")

    def seems_missing(self, name: str) -> bool:
        return self._store.seems_missing(f"{self._folder}/{name}")

    def sizes(self, folder: str, after: str = "", limit: int | None = None) -> dict[str, int]:
        return self._store.sizes(f"{self._folder}/{folder}", after, limit)

    def is_empty(self) -> bool:
        return not self._store.sizes(self._folder, limit=1)

    def delete(self, names: Sequence[str]) -> None:
        self._store.delete([f"{self._folder}/{name}" for name in names])
