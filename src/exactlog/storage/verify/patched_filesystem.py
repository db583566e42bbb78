"""Planned writes to a partition, which can be verified before any of them is applied."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from exactlog.storage.fs.atomic_write import replace, sync_file, sync_names
from exactlog.storage.fs.filesystem import Buffer, File, Filesystem, OsFilesystem, ReadOnlyMemoryFile

_CHUNK_BYTES: Final = 1024 * 1024


class Patch(NamedTuple):
    """The byte ranges that a segment takes from the same positions of the file `source`."""

    source: str
    spans: list[range]


class PatchedFilesystem(OsFilesystem):
    """Reads files as they would be after `apply`.

    Attributes:
        documents: the new content of commit files, packs and checkpoints, by path.
        patches: the changes to segments, by path.
    """

    def __init__(self) -> None:
        super().__init__()
        self.documents: dict[str, bytes] = {}
        self.patches: dict[str, Patch] = {}

    def open(  # type: ignore[override]  # verification needs only a `File`
        self, path: str, *, create: bool = False, exclusive: bool = False, read_only: bool = False
    ) -> File:
        if path in self.documents:
            return ReadOnlyMemoryFile(bytearray(self.documents[path]))
        patch = self.patches.get(path)
        if patch is None:
            return super().open(path, create=create, exclusive=exclusive, read_only=read_only)
        own = super().open(path, read_only=True) if super().exists(path) else None
        return _PatchedFile(own, super().open(patch.source, read_only=True), patch.spans)

    def read_file(self, path: str) -> bytes:
        return self.documents[path] if path in self.documents else super().read_file(path)

    def exists(self, path: str) -> bool:
        return path in self.documents or path in self.patches or super().exists(path)

    def file_size(self, path: str) -> int:
        return self.open(path).size() if path in self.patches else super().file_size(path)

    def list_names(self, directory: str) -> list[str]:
        added = (path.rpartition("/") for path in (*self.documents, *self.patches))
        return list({*super().list_names(directory), *(name for parent, _, name in added if parent == directory)})

    def apply(self, filesystem: Filesystem) -> None:
        """Write the changes durably.

        A segment is written in place and never truncated. Every byte gets its original value, so a crash leaves only
        corruption that was there before.
        """
        for path, patch in self.patches.items():
            source, target = filesystem.open(patch.source, read_only=True), filesystem.open(path, create=True)
            for span in patch.spans:
                for position, size in chunks_of(span):
                    content = source.read_at(size, position)
                    if content != target.read_at(size, position):
                        target.write_at((content,), position)
            sync_file(target)
            sync_names(filesystem, path.rpartition("/")[0])
        for path, content in self.documents.items():
            directory, _, name = path.rpartition("/")
            replace(filesystem, directory, name, content, durable=True)


def chunks_of(span: range) -> Iterator[tuple[int, int]]:
    """Split a byte range into the positions and sizes of bounded reads."""
    for position in span[::_CHUNK_BYTES]:
        yield position, min(_CHUNK_BYTES, span.stop - position)


class _PatchedFile:
    """A read-only `File`."""

    def __init__(self, own: File | None, source: File, spans: Sequence[range]) -> None:
        self._own = own
        self._source = source
        self._spans = spans
        self._size = max([0 if own is None else own.size(), *(span.stop for span in spans)])

    def size(self) -> int:
        return self._size

    def read_at(self, size: int, position: int) -> bytes:
        size = max(0, min(size, self._size - position))
        content = bytearray(b"" if self._own is None else self._own.read_at(size, position)).ljust(size, b"\0")
        for span in self._spans:
            start, stop = max(span.start, position), min(span.stop, position + size)
            if start < stop:
                content[start - position : stop - position] = self._source.read_at(stop - start, start)
        return bytes(content)

    def write_at(self, buffers: Sequence[Buffer], position: int) -> None:
        raise NotImplementedError

    def truncate(self, size: int) -> None:
        raise NotImplementedError

    def sync_data(self) -> None:
        raise NotImplementedError

    def sync(self) -> None:
        raise NotImplementedError
