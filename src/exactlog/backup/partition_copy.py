"""Keeps the backup's copy of one partition up to date.

The broker keeps running and only delays packing, so a bucket that is down costs little disk space. If retention,
compaction or packing deletes a file first, the cut is outdated. The next attempt reuses the uploaded bytes, so it is
shorter.

An *extent* is a checksummed byte range of an object in the backup. A segment only grows, so an update adds extents for
its new bytes, and reuses the others without reading them. The invariant is that a reused extent holds the bytes that
the file has now. Names and sizes do not prove that: a restored directory writes other records at the same positions of
the same segment, and a later restore would mix the two histories.

So before a new writer reuses a stored copy, `is_history_of` compares the checksum chain of the partition's versions.
The chain does not cover the *tail*, which is the committed bytes that had no version yet, so those are uploaded again.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import Final

import crc32c
from msgspec import Struct
from msgspec.structs import replace

from exactlog.backup.cut import CutOutdatedError, PartitionCut
from exactlog.backup.uploader import Uploader
from exactlog.core.backup.backup_format import (
    CommitRun,
    Extent,
    StoredPartition,
    compress_extent,
    encode_commit_run,
    encode_document,
)
from exactlog.core.backup.file_lists import Base
from exactlog.core.backup.planning import EXTENT_BYTES_MAX, count_kept
from exactlog.core.deltalog.compressed_format import BLOCK_BYTES
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    CheckpointName,
    CommitName,
    CompactedName,
    DeltaLogName,
    SegmentFileKind,
    parse_delta_log_name,
    parse_segment_file_name,
    print_checkpoint_name,
    print_commit_name,
)
from exactlog.core.deltalog.merge_planning import outermost_packs
from exactlog.core.deltalog.table_segments import is_redacted
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.pack_files import print_pack_name
from exactlog.storage.fs.filesystem import Filesystem

_RUN_VERSIONS_MAX: Final = 2_048
_VERSION_WEIGHT: Final = EXTENT_BYTES_MAX // _RUN_VERSIONS_MAX
"""Runs of commit files are merged like the extents of a file, as if each version had this size."""
_LISTINGS_MAX: Final = 4
_INDEX_KINDS: Final = tuple(kind for kind in SegmentFileKind if kind is not SegmentFileKind.LOG)


class PartitionCopy:
    """The extents that hold one partition's files.

    Attributes:
        stored: the result of the last complete `update`, or the description in the newest cut.
        extent: where that description is stored, or None if it must be written again.
        size_bytes: roughly the size of the files after the last complete `update`.
        format_version: the backup format that a reader needs for the result of that update.
    """

    def __init__(self, stored: StoredPartition | None = None, extent: Extent | None = None) -> None:
        self.stored, self.extent = stored, extent
        self.size_bytes = 0
        self.format_version = 1
        self._base: Base | None = None
        self._files = {} if stored is None else {name: list(extents) for name, extents in stored.files.items()}
        self._runs = [] if stored is None else list(stored.commits)
        self._cut: PartitionCut | None = None

    def is_history_of(self, filesystem: Filesystem, cut: PartitionCut) -> bool | None:
        """Return whether the partition continues the stored history, or None if its old versions have expired."""
        stored = self.stored
        if stored is None or stored.version > cut.version or stored.end_offset > cut.end_offset:
            return stored is None
        if stored.version == cut.version:
            return stored.chain_crc == cut.chain_crc
        try:
            following, _ = DeltaLogFiles(filesystem, cut.directory).read_commit(DeltaVersion(stored.version + 1))
        except DamageError:
            return None
        return following.commit.prev_crc == stored.chain_crc

    def forget_tail(self) -> None:
        """Forget the bytes after the stored version, because no checksum ties them to the partition's history."""
        for tail in () if self.stored is None else self.stored.tail:
            extents = self._files[tail.segment]
            while _size(extents) > tail.start:
                extents.pop()
            for name in _index_names(tail.segment):
                self._files.pop(name, None)

    def forget_objects(self, names: Collection[str]) -> None:
        """Make the next update upload again what these objects hold."""
        if any(extent.object in names for extent in self.extents()):
            for extents in self._files.values():
                extents[:] = takewhile(lambda extent: extent.object not in names, extents)
            self._runs = [run for run in self._runs if run.extent.object not in names]
            self._cut = self.extent = self._base = None

    def has_erased_segment(self, cut: PartitionCut) -> bool:
        """Return whether the copy still has a segment that an erasure has replaced, and that the cut does not need."""
        redacted = {
            parsed.base for name in cut.segments if is_redacted(name) and (parsed := parse_segment_file_name(name))
        }
        return bool(redacted) and any(
            parsed.base in redacted and parsed.kind is SegmentFileKind.LOG
            for name in self._files.keys() - cut.segments.keys() - set(cut.removed)
            if (parsed := parse_segment_file_name(name))
        )

    def extents(self) -> Iterator[Extent]:
        """Yield all known extents."""
        if self.extent is not None:
            yield self.extent
            if self.stored is not None and self.stored.base is not None:
                yield self.stored.base
        for extents in self._files.values():
            yield from extents
        yield from (run.extent for run in self._runs)

    def missing_bytes(self, cut: PartitionCut) -> int:
        """Return the size of the records that an update must upload."""
        if cut == self._cut:
            return 0
        return sum(max(0, size - _size(self._files.get(name, []))) for name, size in cut.segments.items())

    def update(
        self,
        filesystem: Filesystem,
        cut: PartitionCut,
        uploader: Uploader,
        on_added: Callable[[], None],
        *,
        allows_format_2: bool,
    ) -> None:
        """Upload what the copy lacks.

        Raises:
            CutOutdatedError: a file was deleted first.
            DamageError: bytes differ from those that were uploaded earlier.
        """
        if cut == self._cut:
            return
        self._cut = None
        source = _Source(filesystem, cut.directory, uploader, on_added, compresses=allows_format_2)
        try:
            wanted = self._copy_delta_log(source, cut) | self._copy_segments(source, cut)
        except FileNotFoundError as error:
            raise CutOutdatedError(f"{error.filename} is missing") from error
        self._files = {name: extents for name, extents in self._files.items() if name in wanted}
        stored = StoredPartition(
            topic_id=cut.topic_id,
            version=cut.version,
            chain_crc=cut.chain_crc,
            end_offset=cut.end_offset,
            is_synced=cut.is_synced,
            tail=cut.tail,
            times=cut.times,
            files={name: tuple(extents) for name, extents in self._files.items()},
            commits=tuple(self._runs),
        )
        if self.stored is None or self.extent is None or stored != replace(self.stored, base=None):
            self.stored = self._describe(stored, uploader, self._base if allows_format_2 else None)
        is_format_2 = self.stored.base is not None or any(extent.plain_size for extent in stored.extents())
        self.format_version = 2 if is_format_2 else 1
        self.size_bytes = _size(stored.extents())
        self._cut = cut

    def _describe(self, stored: StoredPartition, uploader: Uploader, base: Base | None) -> StoredPartition:
        """Upload a description, and return it as a reader will see it."""
        if base is not None and (changes := base.encode_changes(stored)) is not None:
            self.extent = uploader.add(changes)
            return replace(stored, base=base.extent)
        self.extent = uploader.add(encode_document(stored))
        self._base = Base(stored, self.extent)
        return stored

    def _copy_segments(self, source: _Source, cut: PartitionCut) -> set[str]:
        wanted = set()
        vanished: FileNotFoundError | None = None
        for name in (*cut.removed, *cut.segments):
            try:
                self._copy_file(source, name, cut.segments[name] if name in cut.segments else source.size(name))
            except FileNotFoundError as error:  # continue, because the next cut needs most of the others
                vanished = error
            wanted.add(name)
            for index in _index_names(name):
                with suppress(FileNotFoundError):  # it has no rows yet
                    self._copy_index(source, index)
                    wanted.add(index)
        if vanished is not None:
            raise vanished
        return wanted

    def _copy_file(self, source: _Source, name: str, size: int) -> None:
        """Copy the first `size` bytes of a file that only grows."""
        extents = self._files.setdefault(name, [])
        kept = count_kept([extent.size for extent in extents], size - _size(extents))
        position = _size(extents[:kept])
        while position < size:
            content = source.read(name, position, min(EXTENT_BYTES_MAX, size - position))
            if _count_matching(extents[kept:], content) < len(extents) - kept:
                raise DamageError(
                    f"{source.directory}/{name} has changed after byte {position} since it was backed up",
                    hint="Run `exactlog log verify` on the data directory. The stored cuts have the original bytes.",
                )
            extents[kept:] = [source.add(content)]
            kept, position = kept + 1, position + len(content)

    def _copy_index(self, source: _Source, name: str) -> None:
        """Copy an index. It usually grows, but is rewritten after a restart or a repair."""
        extents = self._files.get(name, [])
        if source.size(name) == _size(extents) and name in self._files:
            return
        content = source.read_all(name)
        extents = self._files[name] = extents[: _count_matching(extents, content)]
        kept = count_kept([extent.size for extent in extents], len(content) - _size(extents))
        del extents[kept:]
        for position in range(_size(extents), len(content), EXTENT_BYTES_MAX):
            extents.append(source.add(content[position : position + EXTENT_BYTES_MAX]))

    def _copy_delta_log(self, source: _Source, cut: PartitionCut) -> set[str]:
        """Copy the delta log. A packing of versions before the cut's checkpoint only needs another listing."""
        for _ in range(_LISTINGS_MAX - 1):
            with suppress(CutOutdatedError, FileNotFoundError):
                return self._copy_listed(source, cut)
        return self._copy_listed(source, cut)

    def _copy_listed(self, source: _Source, cut: PartitionCut) -> set[str]:
        listing = _list_delta_log(source, cut)
        self._copy_commits(source, listing.loose_versions)
        for name in listing.files:
            self._copy_immutable(source, name)
        return set(listing.files)

    def _copy_immutable(self, source: _Source, name: str) -> None:
        """Copy a pack or a checkpoint."""
        described = () if self.stored is None else self.stored.files.get(name, ())
        try:
            size = source.size(name)
        except FileNotFoundError:
            if described and list(described) == self._files.get(name):
                return  # A merge has deleted it since the listing, but the copy has all of it.
            raise
        if name in self._files and _size(self._files[name]) == size:
            return
        if described and _size(described) != size:  # A repair has replaced the file.
            self._files.pop(name, None)
        if source.compresses and 0 < size < BLOCK_BYTES:  # The broker has compressed the larger ones.
            self._files[name] = [source.add_compressed(source.read(name, 0, size))]
        else:
            self._copy_file(source, name, size)

    def _copy_commits(self, source: _Source, versions: Collection[int]) -> None:
        runs = [run for run in self._runs if all(version in versions for version in run.versions)]
        added = len(versions) - sum(len(run.versions) for run in runs)
        self._runs = runs[: count_kept([len(run.versions) * _VERSION_WEIGHT for run in runs], added * _VERSION_WEIGHT)]
        for span in _spans(set(versions).difference(*(run.versions for run in self._runs))):
            names = (f"{DELTA_LOG_DIRECTORY}/{print_commit_name(DeltaVersion(version))}" for version in span)
            content = encode_commit_run([source.read_all(name) for name in names])
            self._runs.append(CommitRun(span[0], span[-1], source.add(content)))
        self._runs.sort(key=lambda run: run.first_version)


class _Source(Struct, frozen=True):
    """Reads the files of a partition's directory and uploads their bytes."""

    filesystem: Filesystem
    directory: str
    uploader: Uploader
    on_added: Callable[[], None]
    compresses: bool

    def size(self, name: str) -> int:
        return self.filesystem.file_size(f"{self.directory}/{name}")

    def read_all(self, name: str) -> bytes:
        return self.filesystem.read_file(f"{self.directory}/{name}")

    def read(self, name: str, position: int, size: int) -> bytes:
        content = self.filesystem.open(f"{self.directory}/{name}", read_only=True).read_at(size, position)
        if len(content) < size:
            raise CutOutdatedError(f"{self.directory}/{name} ends before byte {position + size}")
        return content

    def add(self, content: bytes) -> Extent:
        extent = self.uploader.add(content)
        self.on_added()
        return extent

    def add_compressed(self, content: bytes) -> Extent:
        return replace(self.add(compress_extent(content)), plain_size=len(content))


class _DeltaLogListing(Struct, frozen=True):
    """The part of `_delta_log` that a cut needs: the versions that are not packed, and the packs and checkpoints."""

    loose_versions: Collection[int]
    files: list[str]


def _list_delta_log(source: _Source, cut: PartitionCut) -> _DeltaLogListing:
    directory = f"{source.directory}/{DELTA_LOG_DIRECTORY}"
    names = source.filesystem.list_names(directory)
    parsed = [parse_delta_log_name(name) for name in names]
    packs = _packs_among(parsed)
    # A listing is not atomic. During packing it can miss both the new pack and the commit files that were deleted.
    again = source.filesystem.list_names(directory)
    if again != names and _packs_among(map(parse_delta_log_name, again)) != packs:
        raise CutOutdatedError(f"{directory} is being packed")
    if any(pack.last_version > cut.version for pack in packs):
        raise CutOutdatedError(f"version {cut.version} in {directory} has been packed with newer ones")
    loose = {name.version for name in parsed if isinstance(name, CommitName) and name.version <= cut.version}
    first_replayed = 0 if cut.checkpoint is None else cut.checkpoint + 1
    replayed = set(range(first_replayed, cut.version + 1)) - loose
    oldest_loose = min(loose, default=cut.version)
    for pack in (pack for pack in packs if pack.last_version >= min(oldest_loose, first_replayed)):
        packed = range(pack.first_version, pack.last_version + 1)
        loose.difference_update(packed)
        replayed.difference_update(packed)
    if replayed:
        raise CutOutdatedError(f"version {min(replayed)} is missing from {directory}")
    # Of the older checkpoints, keep those from which a packed or vacuumed history starts. The rest only save time.
    checkpoints = {name.version for name in parsed if isinstance(name, CheckpointName)}
    needed = {version for version in checkpoints if version < first_replayed and version - 1 not in loose}
    if cut.checkpoint is not None:
        needed.add(DeltaVersion(cut.checkpoint))
    files = (*map(print_checkpoint_name, sorted(needed)), *map(print_pack_name, packs))
    return _DeltaLogListing(loose, [f"{DELTA_LOG_DIRECTORY}/{name}" for name in files])


def _packs_among(names: Iterable[DeltaLogName | None]) -> list[CompactedName]:
    return outermost_packs(name for name in names if isinstance(name, CompactedName))


def _spans(versions: Collection[int]) -> Iterator[range]:
    """Group versions into consecutive ranges of limited length."""
    span = range(0)
    for version in sorted(versions):
        if span and (version != span.stop or len(span) == _RUN_VERSIONS_MAX):
            yield span
            span = range(0)
        span = range(span.start if span else version, version + 1)
    if span:
        yield span


def _index_names(segment: str) -> list[str]:
    return [segment.removesuffix(SegmentFileKind.LOG) + kind for kind in _INDEX_KINDS]


def _size(extents: Iterable[Extent]) -> int:
    return sum(extent.file_bytes for extent in extents)


def _count_matching(extents: list[Extent], content: bytes) -> int:
    """Return how many of the extents hold the start of `content`."""
    view = memoryview(content)
    for count, extent in enumerate(extents):
        if len(view) < extent.size or crc32c.crc32c(view[: extent.size]) != extent.crc:
            return count
        view = view[extent.size :]
    return len(extents)
