"""Stores a member's manifest, and builds the first one from a directory's files."""

import logging
from collections.abc import Iterable, Iterator
from typing import Final

from exactlog.cluster.disk.member_file import CLUSTER_DIRECTORY
from exactlog.cluster.disk.names import is_directory, is_leftover, replicated_names
from exactlog.cluster.disk.replication_log import REJOIN_HINT
from exactlog.core.cluster.manifest import Manifest, block_crcs
from exactlog.core.cluster.manifest_format import BLOCK_BYTES, DIRECTORY, HEADER, Row, decode_manifest, encode_section
from exactlog.core.model.errors import DamageError
from exactlog.storage.fs.atomic_write import replace, sync_data
from exactlog.storage.fs.filesystem import Filesystem

_logger = logging.getLogger(__name__)

_NAME: Final = "manifest"
_READ_BYTES: Final = 16 * BLOCK_BYTES
_GROWTH_BYTES_MIN: Final = 64 * 1024


class ManifestFile:
    """`cluster/manifest`. Write a section only after the files that it describes are synced."""

    def __init__(self, filesystem: Filesystem, root: str) -> None:
        self._filesystem = filesystem
        self._directory = f"{root}/{CLUSTER_DIRECTORY}"
        self._path = f"{self._directory}/{_NAME}"
        self._size = self._rewritten_size = 0

    def load(self, *, settled: int) -> tuple[int, Manifest]:
        """Return the manifest and its entry, which is later than `settled` after a crash between the two writes.

        Raises:
            DamageError: it is missing, corrupt, or older than `settled`.
        """
        try:
            content = self._filesystem.read_file(self._path)
            sequence, rows, end = decode_manifest(content)
        except (FileNotFoundError, DamageError) as error:
            raise DamageError(f"{self._path}: {error}", hint=REJOIN_HINT) from error
        if sequence < settled:
            raise DamageError(f"{self._path} ends at entry {sequence}, and not at {settled}", hint=REJOIN_HINT)
        if sequence > settled or end < len(content):  # the last write may not be durable
            self.rewrite(sequence, rows)
        else:
            self._size, self._rewritten_size = end, len(encode_section(sequence, rows))
        return sequence, Manifest(rows)

    @property
    def is_rewrite_due(self) -> bool:
        """Whether most of the file is superseded."""
        return self._size > 2 * self._rewritten_size + _GROWTH_BYTES_MIN

    def rewrite(self, sequence: int, rows: Iterable[Row]) -> None:
        """Replace the file atomically and durably."""
        content = HEADER + encode_section(sequence, rows)
        replace(self._filesystem, self._directory, _NAME, content, durable=True)
        self._size = self._rewritten_size = len(content)

    def append(self, sequence: int, rows: Iterable[Row]) -> None:
        """Add the changes up to an entry durably."""
        section, file = encode_section(sequence, rows), self._filesystem.open(self._path, create=True)
        file.write_at((section,), self._size)
        sync_data(file)
        self._size += len(section)


def scan_files(filesystem: Filesystem, root: str) -> Iterator[Row]:
    """Read all replicated files, and yield their rows. This trusts the disk, so it is only for a first manifest."""
    _logger.info("reading all files in %s to compute their checksums", root)
    unvisited = replicated_names(filesystem, root)
    while unvisited:
        name = unvisited.pop()
        path = f"{root}/{name}"
        if is_leftover(name):
            continue
        if is_directory(filesystem, path):
            yield Row(name, DIRECTORY)
            unvisited += [f"{name}/{child}" for child in filesystem.list_names(path)]
        else:
            file = filesystem.open(path, read_only=True)
            size = file.size()
            crcs = [block_crcs(file.read_at(min(_READ_BYTES, size - at), at)) for at in range(0, size, _READ_BYTES)]
            yield Row(name, size, b"".join(crcs))
