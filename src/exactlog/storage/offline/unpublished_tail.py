"""Reads acknowledged records that have no delta version yet.

A broker acknowledges a write when it is durable and publishes its delta version up to 10 s later. A killed broker
publishes it only at its next startup. Until then the records are in the segment files, after the end of the newest
version: the partition's unpublished tail.

A reader sees the tail through a provisional version that exists only in its own memory. Nothing on disk changes.
"""

import os
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from exactlog.core.deltalog.canonical_json import NO_CRC
from exactlog.core.deltalog.commit_format import DeltaCommit, Operation, encode_commit
from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JOURNAL_DIRECTORY,
    FoundRound,
    JournaledPartition,
    decode_file_header,
    parse_journal_name,
)
from exactlog.core.deltalog.commit_times import TimedRange, pack_times, resolve_times
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    parse_segment_file_name,
    print_commit_name,
    print_segment_file_name,
)
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch, Offset, TimestampMs
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.core.record.batch_format import BATCH_OVERHEAD, decode_header
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.commit_journal_reader import read_rounds
from exactlog.storage.engines.commit_times_file import read_commit_times
from exactlog.storage.fs.directory_lock import MEMBER_FILE
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from exactlog.storage.segments.batch_scan import find_valid_tail
from exactlog.storage.settings import FlushMode, recorded_flush_mode

SegmentEnds = Mapping[str, int]
"""The byte position where the acknowledged data ends, by segment file name."""


class Acknowledged:
    """How far the partitions of a data directory were acknowledged, and when, as of this object's creation."""

    def __init__(self, filesystem: Filesystem, root: Path) -> None:
        # The file system of a running member shows only replicated files, so the disk is checked too.
        self._is_member = filesystem.exists(str(root / MEMBER_FILE)) or os.access(root / MEMBER_FILE, os.F_OK)
        self._ends: defaultdict[tuple[str, str], dict[str, int]] = defaultdict(dict)
        self._times: defaultdict[tuple[str, str], list[TimedRange]] = defaultdict(list)
        for name, topic_id, timed in read_commit_times(filesystem, str(root)).rows:
            self._times[name, topic_id].append(timed)
        journal = root / JOURNAL_DIRECTORY
        for name in sorted(filesystem.list_names(str(journal))) if filesystem.exists(str(journal)) else ():
            for group_commit in _group_commits(filesystem, journal / name):
                for partition in group_commit.round.partitions:
                    self._add(partition)

    def _add(self, partition: JournaledPartition) -> None:
        key = partition.directory, partition.topic_id
        ends = self._ends[key]
        for added in partition.bytes:
            ends[added.segment] = max(added.position + added.size, ends.get(added.segment, 0))
        if partition.timed is not None:
            self._times[key].append(partition.timed)

    def extend(self, table: TableReader, name: str) -> TableReader:
        """Call `with_tail` for the partition with this directory name."""
        table.refresh()  # A broker deletes a commit journal file only after it has published its contents.
        key = name, str(table.metadata.topic_id)
        ends = None if self._is_member else self._ends[key]  # A cluster member's files hold only committed entries.
        return with_tail(table, ends, self._times[key])


def written_end(table: TableReader) -> int:
    """Return the offset after the last valid batch in the segment files, whether acknowledged or not."""
    adds = _tail_adds(table.filesystem, table.directory, table.snapshot(), None)
    return adds[-1].offset_end + 1 if adds else table.snapshot().next_offset


def with_tail(
    table: TableReader,
    journaled: SegmentEnds | None,
    times: Sequence[TimedRange] = (),
    *,
    version_ms: int | None = None,
) -> TableReader:
    """Return a reader that includes the unpublished tail, or `table` itself if there is no tail.

    The last stable offset of the provisional version is its end, even if transactions are open.

    Args:
        table: the published table. It is refreshed if a broker publishes a version concurrently.
        journaled: what the commit journal has acknowledged. None includes every valid batch, for a caller that already
            knows which offsets are acknowledged.
        times: the recorded times of group commits.
        version_ms: the time of the provisional version. Defaults to now, because the real one cannot be earlier.

    Raises:
        DamageError: acknowledged records are only in the commit journal, as after a power failure.
    """
    if version_ms is None:
        version_ms = time.time_ns() // 10**6
    while True:
        snapshot = table.snapshot()
        # The other flush modes have no commit journal, and recovery keeps every valid batch.
        limits = journaled if recorded_flush_mode(snapshot.metadata) is FlushMode.COMMIT else None
        adds = _tail_adds(table.filesystem, table.directory, snapshot, limits)
        try:
            _require_in_segments(table.directory, snapshot, adds, limits or {})
            extended = _open_provisional(table, adds, times, version_ms) if adds else table
        except DamageError, FileExistsError:
            table.refresh()
            if table.snapshot().version == snapshot.version:
                raise
            continue
        if extended is table or extended.snapshot().version == snapshot.version + 1:
            return extended
        table.refresh()  # The broker wrote a newer checkpoint, which hid the provisional version.


def _group_commits(filesystem: Filesystem, path: Path) -> Iterator[FoundRound]:
    number = parse_journal_name(path.name)
    if number is None:
        return
    try:
        file = filesystem.open(str(path), read_only=True)
    except FileNotFoundError:
        return
    size = file.size()
    if size <= HEADER_BYTES:
        return
    try:
        header = decode_file_header(file.read_at(HEADER_BYTES, 0), number=number)
    except DecodeError as error:
        raise DamageError(f"{path}: {error}", hint=RESTORE_WHOLE_BACKUP, needs_backup=True) from error
    # A running broker appends into preallocated space during the scan, so a record can look torn while a later one
    # looks whole. Real corruption stops a second scan at the same record.
    failed_at = None
    while True:
        position = 0
        try:
            for found in read_rounds(file, size, header):
                position = found.end
                yield found
        except DamageError as error:
            if position == failed_at:
                raise DamageError(f"{path}: {error}", hint=error.hint) from error
            failed_at = position
        else:
            return


def _tail_adds(
    filesystem: Filesystem, directory: str, snapshot: TableSnapshot, limits: SegmentEnds | None
) -> list[Operation]:
    """Describe the valid batches after a version, as one add operation for each segment."""
    adds: list[Operation] = []
    offset = snapshot.next_offset
    active = snapshot.segments[-1] if snapshot.segments else None
    name, start = (active.name, active.size) if active else (print_segment_file_name(offset), 0)
    unused_origin = max((origin.origin_id for origin in snapshot.origins), default=0) + 1
    while True:
        try:
            file = filesystem.open(f"{directory}/{name}", read_only=True)
        except FileNotFoundError:
            return adds
        first_offset, end = offset, start
        for batch in find_valid_tail(file, start, next_offset=offset, leader_epoch=snapshot.leader_epoch):
            if limits is not None and batch.position + batch.header.size_bytes > limits.get(name, 0):
                break
            offset, end = batch.header.next_offset, batch.position + batch.header.size_bytes
        if end > start:
            adds.append(
                Operation(
                    type="add",
                    origin_id=unused_origin,
                    origin_seq=len(adds),
                    offset_start=first_offset,
                    offset_end=Offset(offset - 1),
                    segment=name,
                    position=start,
                    size=end - start,
                )
            )
        if name == print_segment_file_name(offset):
            return adds
        name, start = print_segment_file_name(offset), 0


def _require_in_segments(directory: str, snapshot: TableSnapshot, adds: list[Operation], limits: SegmentEnds) -> None:
    sizes = {segment.name: segment.size for segment in snapshot.segments}
    sizes |= {add.segment: add.position + add.size for add in adds}
    for name, end in limits.items():
        parsed = parse_segment_file_name(name)
        was_deleted = name not in sizes and parsed is not None and parsed.base < snapshot.next_offset
        if not was_deleted and sizes.get(name, 0) < end:
            raise DamageError(
                f"{directory}/{name} has {sizes.get(name, 0)} valid bytes, but {end} were acknowledged",
                hint="Run `exactlog log verify` on the data directory.",
            )


def _leader_epoch(filesystem: Filesystem, directory: str, add: Operation) -> LeaderEpoch:
    """Return the epoch under which the tail was written. Its real version will have the same one."""
    file = filesystem.open(f"{directory}/{add.segment}", read_only=True)
    return decode_header(file.read_at(BATCH_OVERHEAD, add.position)).leader_epoch


def _open_provisional(
    table: TableReader, adds: list[Operation], times: Sequence[TimedRange], version_ms: int
) -> TableReader:
    filesystem = table.filesystem
    directory = table.directory
    snapshot = table.snapshot()
    end_offset = Offset(adds[-1].offset_end + 1)
    resolved = resolve_times(times, snapshot.next_offset, end_offset)
    if resolved:
        version_ms = max(version_ms, resolved[-1][2])
    commit = DeltaCommit(
        version=DeltaVersion(snapshot.version + 1),
        timestamp=max(snapshot.timestamp, format_timestamp(TimestampMs(version_ms))),
        txn_id="provisional",
        operations=tuple(adds),
        checkpoint_hint=False,
        end_offset=end_offset,
        last_stable_offset=end_offset,
        log_start_offset=snapshot.log_start_offset,
        leader_epoch=max(snapshot.leader_epoch, _leader_epoch(filesystem, directory, adds[0])),
        data_crc=NO_CRC,
        prev_crc=snapshot.chain_crc,
        times=pack_times(resolved),
    )
    overlay = OverlayFilesystem(filesystem)
    path = f"{directory}/{DELTA_LOG_DIRECTORY}/{print_commit_name(commit.version)}"
    overlay.open(path, create=True, exclusive=True).write_at((encode_commit(commit).document,), 0)
    return TableReader(overlay, directory)
