"""The unpublished delta versions of a partition. They are numbered consecutively, and only the last can be open.

Appends join the open version. A version is closed when its commit file is encoded, or earlier if a conflict reports its
number to a client as the version to expect. A removal or a change of settings is a separate version.
"""

from collections.abc import Iterable, Sequence
from operator import attrgetter
from typing import Final

from msgspec import Struct

from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.deltalog.table_state import TableSegment, TableState
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import Offset
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.segments.segment import Segment

_BASE_OFFSET: Final = attrgetter("base_offset")


class Rewriting(Struct, frozen=True):
    """A segment written by compaction, and the consecutive segments that it replaces."""

    removed: Sequence[TableSegment]
    added: Segment


class TableChange(Struct, frozen=True, kw_only=True):
    """The effect of a version other than appending data.

    It can move the log start, remove the oldest segments, replace the metadata, or swap in compacted segments.
    `data_crc` is the CRC-32C of the compacted segments' bytes, in order. `DeltaCommit` describes the last four fields.
    """

    log_start_offset: int | None = None
    removed: Sequence[TableSegment] = ()
    metadata: TableMetadata | None = None
    rewritten: Sequence[Rewriting] = ()
    data_crc: int = 0
    deleted_records_end: int | None = None
    removed_tombstones_end: int | None = None
    trimmed_timestamp: int = 0
    expired_timestamp: int = 0

    def applied_to(self, segments: Sequence[Segment]) -> list[Segment]:
        """Return the segments after this change, as a new list, because a reader may be using the old one."""
        kept = list(segments[len(self.removed) :])
        if not self.rewritten:
            return kept
        leaving = {segment.name for each in self.rewritten for segment in each.removed}
        added = [each.added for each in self.rewritten]
        return sorted([*(each for each in kept if each.name not in leaving), *added], key=_BASE_OFFSET)


class PendingVersion:
    """One version: either write groups, of which the first `committed` are committed, or a table change.

    `crc` is the CRC-32C of the committed groups, whose data is no longer held in memory.
    """

    __slots__ = ("change", "committed", "crc", "groups", "is_closed", "number")

    def __init__(self, number: int, change: TableChange | None = None) -> None:
        self.number = number
        self.change = change
        self.groups: list[WriteGroup] = []
        self.committed = 0
        self.crc = 0
        self.is_closed = change is not None

    @property
    def uncommitted_groups(self) -> list[WriteGroup]:
        return self.groups[self.committed :]

    @property
    def data_crc(self) -> int:
        """The CRC-32C of the data of all groups, or of a change's compacted segments."""
        crc = self.crc if self.change is None else self.change.data_crc
        for group in self.uncommitted_groups:
            crc = group.data_crc(crc)
        return crc


class PendingVersions:
    """The queue of a partition's pending versions.

    Attributes:
        newest: the highest assigned version number, whether that version is open, closed or published.
    """

    def __init__(self, published: int) -> None:
        self.newest = published
        self._versions: list[PendingVersion] = []

    def __bool__(self) -> bool:
        return bool(self._versions)

    @property
    def closed_version(self) -> int:
        """The newest version that no append can join any more."""
        return self.newest - self.is_forming

    @property
    def is_forming(self) -> bool:
        """Whether a version is open."""
        return bool(self._versions) and not self._versions[-1].is_closed

    @property
    def has_publishable(self) -> bool:
        """Whether the oldest version has committed data or is a table change."""
        return bool(self._versions) and (self._versions[0].committed > 0 or self._versions[0].change is not None)

    def open(self) -> PendingVersion:
        """Return the version that appends join, and start one if necessary."""
        return self._versions[-1] if self.is_forming else self._append(PendingVersion(self.newest + 1))

    def close(self) -> None:
        """Close the open version, if there is one."""
        if self._versions:
            self._versions[-1].is_closed = True

    def change(self, change: TableChange) -> PendingVersion:
        """Queue a table change as a separate version after all existing ones."""
        self.close()
        return self._append(PendingVersion(self.newest + 1, change))

    def commit_next(self) -> None:
        """Mark the oldest uncommitted group as committed, and release its data. Only its ranges and CRC are needed."""
        for version in self._versions:
            if version.committed < len(version.groups):
                break
        else:
            raise InvariantError("a write group was committed that belongs to no pending version")
        group = version.groups[version.committed]
        version.crc = group.data_crc(version.crc)
        if version.committed and version.groups[version.committed - 1].absorb(group):
            del version.groups[version.committed]
            return
        group.buffers, group.headers, group.producers = [], [], []
        version.committed += 1

    def take_all(self) -> list[PendingVersion]:
        """Remove and return all versions, for a round that also publishes."""
        taken, self._versions = self._versions, []
        return taken

    def take_committed(self) -> list[PendingVersion]:
        """Remove and return the fully committed versions. A partly committed open version is split in two."""
        taken = []
        while self.has_publishable:
            version = self._versions[0]
            if version.committed < len(version.groups):
                if version.is_closed:
                    break
                rest = PendingVersion(version.number + 1)
                rest.groups = version.uncommitted_groups
                del version.groups[version.committed :]
                self._versions.append(rest)
                self.newest += 1
            taken.append(self._versions.pop(0))
        return taken

    def put_back(self, versions: Sequence[PendingVersion]) -> None:
        """Return versions that could not be published to the front of the queue."""
        self._versions = [*versions, *self._versions]

    def reset(self, published: int, put_back: Sequence[PendingVersion] = ()) -> None:
        """Keep only committed groups, and renumber their versions after `published`.

        `put_back` holds the versions that a failed round had taken.
        """
        kept = [version for version in (*put_back, *self._versions) if version.committed]
        self._versions = []
        self.newest = published
        for version in kept:
            del version.groups[version.committed :]
            version.number = self.newest + 1
            self._append(version)

    def _append(self, version: PendingVersion) -> PendingVersion:
        self._versions.append(version)
        self.newest = version.number
        return version


class PendingChanges:
    """The log start, metadata and segments that the table will have once its pending changes are published.

    Attributes:
        log_start_offset: the future log start offset.
        metadata: the future metadata.

    Args:
        publishing: the versions that are currently being published.
    """

    __slots__ = ("_changes", "log_start_offset", "metadata")

    def __init__(self, table: TableState, publishing: Iterable[PendingVersion]) -> None:
        self.log_start_offset: Offset = table.log_start_offset
        self.metadata: TableMetadata | None = table.metadata
        self._changes: list[TableChange] = []
        for version in publishing:
            if version.change is not None:
                self.decide(version.change)

    def __contains__(self, change: TableChange) -> bool:
        return any(each is change for each in self._changes)

    def segments_after(self, segments: Sequence[Segment]) -> Sequence[Segment]:
        """Return the committed `segments` as they will be."""
        for change in self._changes:
            segments = change.applied_to(segments)
        return segments

    def decide(self, change: TableChange) -> None:
        """Include a newly queued change."""
        if change.log_start_offset is not None:
            self.log_start_offset = Offset(change.log_start_offset)
        self._changes.append(change)
        self.metadata = change.metadata or self.metadata

    def publish(self, change: TableChange | None) -> None:
        """Account for the oldest change, which is now part of the table."""
        if change is not None:
            self._changes = [each for each in self._changes if each is not change]
