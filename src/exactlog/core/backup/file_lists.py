"""Stores a partition's list of files as the changes since a base, so that a cut's size does not grow with that list.

The base is the description from an earlier cut. It is always complete, so a reader needs at most two documents.
"""

from msgspec.structs import replace

from exactlog.core.backup.backup_format import Extent, StoredPartition, encode_document
from exactlog.core.model.errors import DecodeError


class Base:
    """A complete description that later cuts refer to, for as long as that is cheaper than storing a new one."""

    def __init__(self, stored: StoredPartition, extent: Extent) -> None:
        self.extent = extent
        self._files = stored.files
        self._smallest_bytes = extent.size
        self._repeated_bytes = 0

    def encode_changes(self, stored: StoredPartition) -> bytes | None:
        """Encode a description as its changes, or return None if it should be stored whole and become the base.

        The changes accumulate, so each cut repeats those of the cuts before it. A new base is due when these
        repetitions have cost as much as the base did.
        """
        content = encode_document(self._subtract_from(stored))
        self._smallest_bytes = min(self._smallest_bytes, len(content))
        self._repeated_bytes += len(content) - self._smallest_bytes
        return content if max(len(content), self._repeated_bytes) < self.extent.size else None

    def _subtract_from(self, stored: StoredPartition) -> StoredPartition:
        files = {}
        inherited = {}
        for name, extents in stored.files.items():
            before = self._files.get(name)
            if extents != before:
                count = _count_common(before or (), extents)
                files[name] = extents[count:]
                if count:
                    inherited[name] = count
        dropped = tuple(sorted(self._files.keys() - stored.files.keys()))
        return replace(stored, files=files, base=self.extent, inherited=inherited, dropped=dropped)


def apply_changes(base: StoredPartition, changes: StoredPartition) -> StoredPartition:
    """Return a description with all of its files. It still names its base, which pruning must keep.

    Raises:
        DecodeError: the changes do not fit the base.
    """
    if base.base is not None or base.topic_id != changes.topic_id:
        raise DecodeError("its base is not a complete description of the same partition")
    dropped = set(changes.dropped)
    files = {name: extents for name, extents in base.files.items() if name not in dropped}
    for name, added in changes.files.items():
        before = files.get(name, ())
        count = changes.inherited.get(name, 0)
        if count > len(before):
            raise DecodeError(f"its base has only {len(before)} of {count} extents of {name}")
        files[name] = before[:count] + added
    return replace(changes, files=files, inherited={}, dropped=())


def _count_common(first: tuple[Extent, ...], second: tuple[Extent, ...]) -> int:
    differing = (index for index, (one, other) in enumerate(zip(first, second, strict=False)) if one != other)
    return next(differing, min(len(first), len(second)))
