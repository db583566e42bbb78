"""Reads acknowledged records that have no delta version yet.

A broker acknowledges a write when it is durable and publishes its delta version up to 10 s later. A killed broker
publishes it only at its next startup. Until then the records are in the segment files, after the end of the newest
version: the partition's unpublished tail.

A reader sees the tail through a provisional version that exists only in its own memory. Nothing on disk changes.
"""

import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from exactlog.core.deltalog.canonical_json import NO_CRC
from exactlog.core.deltalog.commit_format import DeltaCommit, Operation, encode_commit
from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JOURNAL_DIRECTORY,
    FoundRound,
    decode_file_header,
    parse_journal_name,
)
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    parse_segment_file_name,
    print_commit_name,
    print_segment_file_name,
)
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch, Offset
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader, decode_header
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.commit_journal_reader import read_rounds
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem
from exactlog.storage.fs.partition_links import outside_links
from exactlog.storage.segments.batch_scan import find_valid_tail
from exactlog.storage.settings import FlushMode, recorded_flush_mode

_DISK: Final = OsFilesystem()

SegmentEnds = Mapping[str, int]
"""The byte position where the acknowledged data ends, by segment file name."""


def journaled_ends(data_directory: Path, *, filesystem: Filesystem = _DISK) -> dict[tuple[str, str], dict[str, int]]:
    """Read the commit journal and return the `SegmentEnds` of each (partition directory name, topic id).

    Refresh the tables afterwards: a broker deletes a commit journal file only after it has published its contents.
    """
    ends: dict[tuple[str, str], dict[str, int]] = {}
    links = outside_links(data_directory) if isinstance(filesystem, OsFilesystem) else []
    roots = {data_directory, *(link.resolve().parent for link in links)}
    journals = [root / JOURNAL_DIRECTORY for root in roots if filesystem.exists(str(root / JOURNAL_DIRECTORY))]
    for path in sorted(journal / name for journal in journals for name in filesystem.list_names(str(journal))):
        for group_commit in _group_commits(filesystem, path):
            for partition in group_commit.round.partitions:
                segments = ends.setdefault((partition.directory, partition.topic_id), {})
                for added in partition.bytes:
                    segments[added.segment] = max(added.position + added.size, segments.get(added.segment, 0))
    return ends


def written_end(directory: Path, snapshot: TableSnapshot, *, filesystem: Filesystem = _DISK) -> int:
    """Return the offset after the last valid batch in the segment files, whether acknowledged or not."""
    adds = _tail_adds(filesystem, directory, snapshot, None)
    return adds[-1].offset_end + 1 if adds else snapshot.next_offset


def last_write_ms(directory: Path | str, table: TableReader, *, filesystem: Filesystem = _DISK) -> int:
    """Return a time by which all batches of a table had been written: its last segment's modification time, or now."""
    now_ns, segments = time.time_ns(), table.snapshot().segments
    if segments and isinstance(filesystem, OsFilesystem):
        with suppress(FileNotFoundError):
            return min(now_ns, Path(directory, segments[-1].name).stat().st_mtime_ns) // 10**6
    return now_ns // 10**6


def with_tail(
    directory: Path | str, table: TableReader, journaled: SegmentEnds | None, *, filesystem: Filesystem = _DISK
) -> TableReader:
    """Return a reader that includes the unpublished tail, or `table` itself if there is no tail.

    The last stable offset of the provisional version is its end. Use `last_stable_offset` for the real one.

    Args:
        directory: the partition directory.
        table: the published table. It is refreshed if a broker publishes a version concurrently.
        journaled: what the commit journal has acknowledged. None includes every valid batch, for a caller that already
            knows which offsets are acknowledged.
        filesystem: the one that `table` reads.

    Raises:
        DamageError: acknowledged records are only in the commit journal, as after a power failure.
    """
    while True:
        snapshot = table.snapshot()
        # The other flush modes have no commit journal, and recovery keeps every valid batch.
        limits = journaled if recorded_flush_mode(snapshot.metadata) is FlushMode.COMMIT else None
        adds = _tail_adds(filesystem, directory, snapshot, limits)
        try:
            _require_in_segments(directory, snapshot, adds, limits or {})
            extended = _open_provisional(filesystem, directory, snapshot, adds) if adds else table
        except (DamageError, FileExistsError):
            table.refresh()
            if table.snapshot().version == snapshot.version:
                raise
            continue
        if extended is table or extended.snapshot().version == snapshot.version + 1:
            return extended
        table.refresh()  # The broker wrote a newer checkpoint, which hid the provisional version.


def last_stable_offset(extended: TableReader, published: TableSnapshot) -> int:
    """Return the first offset of the oldest open transaction, or the end of the tail if none is open."""
    return min(open_transactions(extended, published).values(), default=extended.snapshot().next_offset)


def open_transactions(extended: TableReader, published: TableSnapshot) -> dict[int, int]:
    """Return the first offset of each transaction that is open at the end of the tail, by producer id."""
    start = published.last_stable_offset
    batches = extended.read_batches(start, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True)
    return open_among(batch.header for batch in batches)


def open_among(headers: Iterable[BatchHeader]) -> dict[int, int]:
    """Return the first offset of each transaction that has no marker among these batches, by producer id."""
    first_offsets: dict[int, int] = {}
    for header in headers:
        if header.is_control:
            first_offsets.pop(header.producer_id, None)
        elif header.is_transactional:
            first_offsets.setdefault(header.producer_id, header.base_offset)
    return first_offsets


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
        raise DamageError(f"{path}: {error}", hint=RESTORE_WHOLE_BACKUP) from error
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
    filesystem: Filesystem, directory: Path | str, snapshot: TableSnapshot, limits: SegmentEnds | None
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


def _require_in_segments(
    directory: Path | str, snapshot: TableSnapshot, adds: list[Operation], limits: SegmentEnds
) -> None:
    sizes = {segment.name: segment.size for segment in snapshot.segments}
    sizes |= {add.segment: add.position + add.size for add in adds}
    for name, end in limits.items():
        parsed = parse_segment_file_name(name)
        was_deleted = name not in sizes and parsed is not None and parsed.base < snapshot.next_offset
        if not was_deleted and sizes.get(name, 0) < end:
            raise DamageError(
                f"{directory}/{name} has {sizes.get(name, 0)} valid bytes, but {end} were acknowledged",
                hint="Start a broker on the data directory, or run `exactlog log repair`. Both restore the records "
                "from the commit journal.",
            )


def _leader_epoch(filesystem: Filesystem, directory: Path | str, add: Operation) -> LeaderEpoch:
    """Return the epoch under which the tail was written. Its real version will have the same one."""
    file = filesystem.open(f"{directory}/{add.segment}", read_only=True)
    return decode_header(file.read_at(BATCH_OVERHEAD, add.position)).leader_epoch


def _open_provisional(
    filesystem: Filesystem, directory: Path | str, snapshot: TableSnapshot, adds: list[Operation]
) -> TableReader:
    end_offset = Offset(adds[-1].offset_end + 1)
    commit = DeltaCommit(
        version=DeltaVersion(snapshot.version + 1),
        timestamp=snapshot.timestamp,
        txn_id="provisional",
        operations=tuple(adds),
        checkpoint_hint=False,
        end_offset=end_offset,
        last_stable_offset=end_offset,
        log_start_offset=snapshot.log_start_offset,
        leader_epoch=max(snapshot.leader_epoch, _leader_epoch(filesystem, directory, adds[0])),
        data_crc=NO_CRC,
        prev_crc=snapshot.chain_crc,
    )
    overlay = OverlayFilesystem(filesystem)
    path = f"{directory}/{DELTA_LOG_DIRECTORY}/{print_commit_name(commit.version)}"
    overlay.open(path, create=True, exclusive=True).write_at((encode_commit(commit).document,), 0)
    return TableReader(overlay, str(directory))
