"""Scans every commit in a `_delta_log` directory in version order, both loose and packed.

Verification uses this instead of the code that recovery and readers use. It visits every copy of a commit, not only the
first usable one, and does not hold the whole log in memory.
"""

import heapq
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Final, NamedTuple

import msgspec

from exactlog.core.deltalog.compacted_format import stated_version
from exactlog.core.deltalog.compressed_format import plain_reader
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CheckpointName,
    CommitName,
    CompactedName,
    is_temporary_name,
    parse_delta_log_name,
    print_checkpoint_name,
    print_commit_name,
)
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS, pack_sizes
from exactlog.core.model.ids import DeltaVersion
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt

_CHUNK_BYTES: Final = 256 * 1024
_MERGED_SIZES: Final = pack_sizes(PACK_VERSIONS)[1:]  # the packs that a larger one will replace; there are few
_PACKS_HELD_OPEN: Final = 48  # more than the full packs that still await a merge
_HOLE: Final = bytes(2)  # valid JSON contains no zero bytes
_TRUNCATED: Final = "truncated"  # in msgspec's error for JSON that ends early


class Document(NamedTuple):
    """The raw bytes of one delta commit and their file. If they could not be read, `problem` gives the reason."""

    file: str
    content: bytes
    position: int = 0
    is_packed: bool = False
    problem: str = ""


_Versioned = tuple[DeltaVersion, Document]


class DeltaLogListing:
    """A snapshot of the names in a `_delta_log` directory.

    Attributes:
        loose: the versions that have their own file, ascending.
        packs: the packed ranges, sorted by first version.
        checkpoints: the versions that have a checkpoint, ascending.
        temporary: the names of unpublished temporary files.
        foreign: the names that exactlog does not use.
        names: all names.

    Raises:
        FileNotFoundError: the directory does not exist.
    """

    def __init__(self, filesystem: Filesystem, partition_directory: str) -> None:
        self._filesystem = filesystem
        self.directory = f"{partition_directory}/{DELTA_LOG_DIRECTORY}"
        self.loose: list[DeltaVersion] = []
        self.packs: list[CompactedName] = []
        self.checkpoints: list[DeltaVersion] = []
        self.temporary: list[str] = []
        self.foreign: list[str] = []
        self.names = sorted(filesystem.list_names(self.directory))
        for name in self.names:
            match parse_delta_log_name(name):
                case CommitName(version=version):
                    self.loose.append(version)
                case CheckpointName(version=version):
                    self.checkpoints.append(version)
                case CompactedName() as pack:
                    self.packs.append(pack)
                case None:
                    (self.temporary if is_temporary_name(name) else self.foreign).append(name)

    @property
    def newest_version(self) -> DeltaVersion | None:
        """The highest version in any file name."""
        newest = [*self.loose[-1:], *self.checkpoints[-1:], *(pack.last_version for pack in self.packs)]
        return max(newest, default=None)

    def versions(self) -> Iterator[tuple[DeltaVersion, list[Document]]]:
        """Yield each existing version with all copies of its commit, in ascending order.

        The newest loose files and the small packs are read first, because a running broker replaces them in seconds.
        The newest full packs are opened first, because it may merge them before a long scan reaches them.

        Raises:
            FileNotFoundError: a file has disappeared since the listing.
        """
        older, newest = self.loose[:-PACK_VERSIONS], self.loose[-PACK_VERSIONS:]
        small = [pack for pack in self.packs if pack.version_count in _MERGED_SIZES]
        full = [pack for pack in self.packs if pack not in small]
        opened = self._open_early([pack for pack in full[-_PACKS_HELD_OPEN:] if pack.version_count >= PACK_VERSIONS])
        sources: list[Iterable[_Versioned]] = [
            self._loose_documents(older),
            list(self._loose_documents(newest)),
            *(list(self._packed_documents(packs, {})) for packs in _without_overlap(small)),
            *(self._packed_documents(packs, opened) for packs in _without_overlap(full)),
        ]
        merged = heapq.merge(*sources, key=_version_of)
        for version, documents in groupby(merged, key=_version_of):
            yield version, [document for _, document in documents]

    def read_checkpoint(self, version: DeltaVersion) -> bytes:
        """Return the raw bytes of a checkpoint."""
        return self._filesystem.read_file(f"{self.directory}/{print_checkpoint_name(version)}")

    def _loose_documents(self, versions: Sequence[DeltaVersion]) -> Iterator[_Versioned]:
        for version in versions:
            name = print_commit_name(version)
            try:
                content = self._filesystem.read_file(f"{self.directory}/{name}")
            except FileNotFoundError:
                raise
            except OSError as error:
                raise_if_interrupt(error)
                yield version, Document(in_delta_log(name), b"", problem=f"it cannot be read: {error}")
            else:
                yield version, Document(in_delta_log(name), content)

    def _open_early(self, packs: Sequence[CompactedName]) -> dict[CompactedName, File]:
        opened = {}
        for pack in packs:
            with suppress(OSError):  # The scan tries again when it reaches the pack, and reports the error then.
                opened[pack] = self._open(pack)
        return opened

    def _open(self, pack: CompactedName) -> File:
        return self._filesystem.open(f"{self.directory}/{print_pack_name(pack)}", read_only=True)

    def _packed_documents(
        self, packs: Sequence[CompactedName], opened: Mapping[CompactedName, File]
    ) -> Iterator[_Versioned]:
        for pack in packs:
            name = print_pack_name(pack)
            file, version, position = in_delta_log(name), pack.first_version, 0
            try:
                for line in self._lines(opened.get(pack) or self._open(pack)):
                    stated = stated_version(line)
                    if stated is not None and version < stated <= pack.last_version:
                        version = DeltaVersion(stated)  # resynchronize after missing or merged lines
                    if version > pack.last_version:
                        problem = f"the pack continues past version {pack.last_version}, the last one in its name"
                        yield pack.last_version, Document(file, b"", position, is_packed=True, problem=problem)
                        break
                    yield version, Document(file, line, position, is_packed=True)
                    version, position = DeltaVersion(version + 1), position + len(line)
                else:
                    if version <= pack.last_version:
                        problem = f"the pack ends before version {version}, but its name says {pack.last_version}"
                        yield version, Document(file, b"", position, is_packed=True, problem=problem)
            except FileNotFoundError:
                raise
            except OSError as error:
                raise_if_interrupt(error)
                problem = f"it cannot be read: {error}"
                yield version, Document(file, b"", position, is_packed=True, problem=problem)

    def _lines(self, file: File) -> Iterator[bytes]:
        """Yield a file's lines with their newlines. The last line may have none."""
        read_at = plain_reader(file.read_at)
        position, rest = 0, b""
        while chunk := read_at(_CHUNK_BYTES, position):
            position += len(chunk)
            *whole, rest = (rest + chunk).split(b"\n")
            yield from (line + b"\n" for line in whole)
        if rest:
            yield rest


def in_delta_log(name: str) -> str:
    """Return the path of a delta log file relative to the partition's directory."""
    return f"{DELTA_LOG_DIRECTORY}/{name}"


def is_half_written(document: bytes) -> bool:
    """Return whether a commit file looks torn by a power cut: truncated, or with holes of zeros."""
    if _HOLE in document:
        return True
    if document.endswith(b"\n"):
        return False
    try:
        msgspec.json.decode(document)
    except msgspec.DecodeError as error:
        return _TRUNCATED in str(error)
    except UnicodeDecodeError, RecursionError:
        return False
    return True  # only the newline is missing


def _version_of(entry: _Versioned) -> DeltaVersion:
    return entry[0]


def _without_overlap(packs: Sequence[CompactedName]) -> list[list[CompactedName]]:
    """Split packs into as few non-overlapping sequences as possible. Usually there is one."""
    rows: list[list[CompactedName]] = []
    for pack in sorted(packs, key=lambda pack: (pack.first_version, pack.last_version)):
        row = next((row for row in rows if row[-1].last_version < pack.first_version), None)
        if row is None:
            rows.append([pack])
        else:
            row.append(pack)
    return rows
