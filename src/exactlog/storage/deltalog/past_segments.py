"""Finds the segments of an earlier version that compaction has since replaced.

Without compaction, a table only grows and drops its oldest segments whole, so the current segments serve every version.
That includes those that erasure has rewritten, so no version shows erased content.
Replaced segment files are kept for as long as removed ones are. Once they are deleted, reading a version that needs
them is an error, never a short read.
"""

import errno
import os
from collections.abc import Sequence

from exactlog.core.deltalog.checkpoint_format import Checkpoint, SegmentEntry
from exactlog.core.deltalog.table_segments import TableSegment, is_compacted, rewritten_names
from exactlog.core.deltalog.table_state import TableSnapshot, TableState
from exactlog.core.model.errors import DamageError, VersionExpiredError
from exactlog.core.model.ids import NO_TIMESTAMP, DeltaVersion
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.table_versions import TableVersions
from exactlog.storage.segments.segment import Segment, SegmentFiles

Layout = tuple[Sequence[Segment], Sequence[TableSegment]]
"""The segments to read and their table entries, in offset order."""


class PastSegments:
    """Finds the segments of past versions, and caches the most recent result."""

    def __init__(self, files: SegmentFiles, directory: str, delta_log: DeltaLogFiles, *, table: str) -> None:
        self._files = files
        self._directory = directory
        self._delta_log = delta_log
        self._table = table
        self._last: tuple[DeltaVersion, DeltaVersion, Layout] | None = None

    def of(self, version: DeltaVersion, snapshot: TableSnapshot, segments: Sequence[Segment]) -> Layout:
        """Return the segments from which to read a version.

        Args:
            version: an existing version, at most the newest.
            snapshot: the table at the newest version.
            segments: the segments of the newest version.

        Raises:
            VersionExpiredError: replaced segment files have been deleted. The error names the oldest complete version.
            DamageError: a delta commit is corrupt.
            FileNotFoundError: a segment is missing for another reason.
        """
        if version == snapshot.version or not any(is_compacted(entry.name) for entry in snapshot.segments):
            return segments, snapshot.segments
        if self._last is None or self._last[:2] != (version, snapshot.version):
            self._last = version, snapshot.version, self._find(version, snapshot, segments)
        return self._last[2]

    def _find(self, version: DeltaVersion, snapshot: TableSnapshot, segments: Sequence[Segment]) -> Layout:
        now = {entry.name: (segment, entry) for segment, entry in zip(segments, snapshot.segments, strict=True)}
        first_left = snapshot.segments[0].base if snapshot.segments else snapshot.next_offset
        found = []
        for entry in self._segments_at(version, snapshot.version):
            if entry.next_offset <= first_left:
                continue  # deleted since; a read of its records raises OffsetOutOfRangeError
            if entry.name not in now:
                self._check_file_exists(entry, version, snapshot.version)
            found.append(now.get(entry.name) or (self._files.attach(self._directory, _unindexed(entry)), entry))
        return [segment for segment, _ in found], [entry for _, entry in found]

    def _segments_at(self, version: DeltaVersion, newest: DeltaVersion) -> Sequence[TableSegment]:
        """Return the segments of a version. The last one may include the appends of later versions."""
        listed = self._delta_log.checkpoint_versions
        earlier = (each for each in listed if each <= version)
        later = (each for each in reversed(listed) if version <= each <= newest)
        before = next(self._delta_log.valid_checkpoints(earlier), None)
        after = next(self._delta_log.valid_checkpoints(later), None)
        if before is None or after is None or rewritten_names(after.segments) - rewritten_names(before.segments):
            return self._replay(before, version, newest).segments
        # The two checkpoints can be a million versions apart. No segment was replaced between them, so skip the replay.
        end_offset = TableVersions(self._delta_log, table=self._table, newest=newest).bounds(version).end_offset
        segments = TableState.from_checkpoint(after, table=self._table).segments
        return [entry for entry in segments if entry.base < end_offset]

    def _replay(self, start: Checkpoint | None, version: DeltaVersion, newest: DeltaVersion) -> TableState:
        state = TableState(table=self._table) if start is None else TableState.from_checkpoint(start, table=self._table)
        while state.version < version:
            try:
                state.replay(self._delta_log.read_commit(DeltaVersion(state.version + 1))[0])
            except DamageError:
                if state.version + 1 >= self._delta_log.oldest_version:
                    raise
                # The commits that lead to this version have expired. The next checkpoint needs none of them.
                later = [each for each in self._delta_log.checkpoint_versions if each > version]
                raise VersionExpiredError(self._table, oldest=min(later, default=newest)) from None
        return state

    def _check_file_exists(self, entry: TableSegment, version: DeltaVersion, newest: DeltaVersion) -> None:
        """Raise if a segment's file is missing: `VersionExpiredError` if a known version replaced it."""
        if self._files.filesystem.exists(f"{self._directory}/{entry.name}"):
            return
        versions = TableVersions(self._delta_log, table=self._table, newest=newest)
        for commit in versions.commits(limit=newest - version, newest_first=True):
            removed = [operation.segment for operation in commit.operations if operation.type == "remove"]
            if commit.is_rewriting and not all(
                self._files.filesystem.exists(f"{self._directory}/{name}") for name in removed
            ):
                raise VersionExpiredError(self._table, oldest=commit.version)
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), f"{self._directory}/{entry.name}")


def _unindexed(entry: TableSegment) -> SegmentEntry:
    """Describe a segment without any index rows."""
    return SegmentEntry(
        name=entry.name,
        base=entry.base,
        next_offset=entry.next_offset,
        size=entry.size,
        max_timestamp=NO_TIMESTAMP,
        index_entries=0,
        time_index_entries=0,
    )
