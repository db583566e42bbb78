"""Compares a member's disk with its manifest, and corrects it. Entries may be applied concurrently.

A comparison first runs without the lock. Only a difference is checked again with the lock, to rule out a concurrent
change. All paths are relative to the data directory.
"""

import logging
from collections.abc import Iterator
from typing import Final

from msgspec import Struct

from exactlog.cluster.disk.checked_filesystem import WRONG_NAME_ERRORS, Blocks, CheckedFilesystem
from exactlog.cluster.disk.names import is_directory, is_leftover, remove_path
from exactlog.core.cluster.manifest import ListedFile, top_name
from exactlog.core.cluster.manifest_format import BLOCK_BYTES

_logger = logging.getLogger(__name__)

_PIECE_BYTES: Final = 16 * BLOCK_BYTES


class Piece(Struct, frozen=True):
    """A part of a file, as the manifest listed it at one moment."""

    blocks: Blocks
    listed: ListedFile
    rewrites: int

    @property
    def size(self) -> int:
        return self.blocks.stop - self.blocks.start


class Inspection:
    """The checks and corrections for one data directory."""

    def __init__(self, files: CheckedFilesystem) -> None:
        self._files = files
        self._disk = files.disk

    def wrong_shape(self, path: str) -> str | None:
        """Describe how a file's size or a directory's names differ from the manifest, or return None.

        A temporary file that a crash left is not a difference, and is removed.
        """
        if self._compare_shape(path) is None:
            return None
        with self._files.lock:
            return None if top_name(path) in self._files.in_doubt else self._compare_shape(path)

    def _compare_shape(self, path: str) -> str | None:
        manifest, full = self._files.manifest, f"{self._files.root}/{path}"
        try:
            if (listed := manifest.files.get(path)) is not None:
                size, expected = self._disk.file_size(full), listed.checksums.size
                return None if size == expected else f"{path} has {size} bytes instead of {expected}"
            if path and (names := manifest.directories.get(path)) is not None:
                extra = [name for name in self._disk.list_names(full) if name not in names]
                for name in extra:
                    if not is_leftover(name):
                        return f"{path}/{name} should not exist"
                    self._remove_leftover(f"{path}/{name}")
        except WRONG_NAME_ERRORS:
            return f"{path} is missing"
        return None

    def _remove_leftover(self, path: str) -> None:
        """Remove the temporary file of an interrupted write. The broker cannot, because it sees only the manifest."""
        files = self._files
        with files.lock:  # the applier holds it for as long as one of its own temporary files exists
            if path not in files.manifest and self._disk.exists(full := f"{files.root}/{path}"):
                remove_path(self._disk, full)

    def pieces(self, path: str) -> Iterator[Piece]:
        """Yield the pieces of a file. A directory has none."""
        listed = self._files.manifest.files.get(path)
        if listed is not None:
            rewrites, checksums = listed.rewrites, listed.checksums
            for start in range(0, checksums.size, _PIECE_BYTES):
                yield Piece(Blocks(path, checksums, start, min(start + _PIECE_BYTES, checksums.size)), listed, rewrites)

    def is_damaged(self, piece: Piece) -> bool:
        """Return whether the disk has other bytes than the manifest, in a piece that is still part of its file."""
        blocks, files = piece.blocks, self._files
        if blocks.matches(files.read_on_disk(blocks.path, piece.size, blocks.start)):
            return False
        with files.lock:
            if not self._is_current(piece):
                files.suspect(blocks.path)  # the piece says nothing about the file as it is now
                return False
            is_in_doubt = top_name(blocks.path) in files.in_doubt
            return not is_in_doubt and not blocks.matches(files.read_on_disk(blocks.path, piece.size, blocks.start))

    def _is_current(self, piece: Piece) -> bool:
        listed = piece.listed
        return self._files.manifest.files.get(piece.blocks.path) is listed and listed.rewrites == piece.rewrites

    def first_problem(self, path: str) -> str | None:
        """Read a file or a directory tree completely, and describe its first difference from the manifest."""
        for each in self._files.manifest.walk(path):
            if (problem := self.wrong_shape(each)) is not None:
                return problem
            if any(map(self.is_damaged, self.pieces(each))):
                return f"{each} has the wrong checksum"
        return None

    def correct_shape(self, path: str) -> None:
        """Give a file its size, or a directory its names. Its parent must have been corrected before."""
        files, disk, full = self._files, self._disk, f"{self._files.root}/{path}"
        if self._compare_shape(path) is None:
            return
        with files.lock:
            if path not in files.manifest or top_name(path) in files.in_doubt:
                return
            listed = files.manifest.files.get(path)
            files.writable.forget(full)
            if disk.exists(full) and is_directory(disk, full) != (listed is None):
                remove_path(disk, full)
            disk.make_directories(full if listed is None else full.rpartition("/")[0])
            if listed is not None:
                disk.open(full, create=True).truncate(listed.checksums.size)
                return
            for name in sorted(set(disk.list_names(full)) - files.manifest.directories[path]):
                _logger.info("removing %s/%s, which is not one of the cluster's files", full, name)
                remove_path(disk, f"{full}/{name}")

    def write(self, piece: Piece, content: bytes) -> None:
        """Store the right bytes of a piece, without a sync. If the file has changed otherwise, check it again."""
        files, full = self._files, f"{self._files.root}/{piece.blocks.path}"
        with files.lock:
            files.writable.forget(full)
            try:
                if self._is_current(piece):
                    self._disk.open(full).write_at((content,), piece.blocks.start)
                    return
            except WRONG_NAME_ERRORS as error:
                _logger.debug("cannot repair %s yet: %s", full, error)
            files.suspect(piece.blocks.path)
