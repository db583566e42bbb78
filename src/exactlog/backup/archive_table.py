"""Builds the table of one partition in an archive from fetched batches, without a local file.

The table holds the committed records of the range at their own offsets, and nothing else. Markers and aborted batches
are left out, the other batches lose their transactional flag, and a batch that crosses an end of the range is cut. So
no reader needs a marker beyond the range, and none can return a record that the topic or another archive also has.
The gaps make its segments rewritten ones, and its only version is a checkpoint.

The objects depend only on the batches, and not on how the fetches divided them. A repeated command relies on that: it
does not upload an object whose name exists.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import Final

from exactlog.backup.uploader import Uploader
from exactlog.core.backup.backup_format import NO_TIMES, Extent, RangeTimes, StoredPartition
from exactlog.core.backup.planning import EXTENT_BYTES_MAX
from exactlog.core.codec.compression import decompress
from exactlog.core.deltalog.canonical_json import NO_CRC
from exactlog.core.deltalog.checkpoint_format import LeaderEpochEntry, encode_checkpoint
from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY, print_checkpoint_name, print_segment_file_name
from exactlog.core.deltalog.table_segments import next_generation
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.log.index_format import encode_trailer
from exactlog.core.log.positions import EpochStart
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch, Offset
from exactlog.core.model.steps import run_steps
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import (
    BATCH_OVERHEAD,
    TRANSACTIONAL_BIT,
    BatchHeader,
    decode_header,
    replace_header,
)
from exactlog.core.record.batch_rewriting import KeptRecords, filler_batch, sliced_batch
from exactlog.core.record.batch_slicing import index_records
from exactlog.core.record.record_scan import RecordCursor
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.segments.segment import Segment, SegmentFiles

_SEGMENT_BYTES: Final = 256 * 1024 * 1024
_INDEX_INTERVAL_BYTES: Final = 64 * 1024
_VERSION: Final = DeltaVersion(1)
"""Version 0 counts as expired, so a read as of an earlier time fails instead of returning nothing."""


def record_times(header: BatchHeader, batch: bytes | bytearray) -> list[int]:
    """Return the timestamps of a batch's records. Its header has only the first and the greatest."""
    if header.is_log_append_time or not header.record_count:
        return [header.max_timestamp] * header.record_count
    cursor = RecordCursor(decompress(header.compression, memoryview(batch)[BATCH_OVERHEAD:]), 0, header.record_count)
    base_ms = header.base_timestamp
    return [base_ms + cursor.timestamp_delta for _ in iter(cursor.advance, False)]  # noqa: FBT003  the sentinel


class ArchiveTable:
    """Uploads one partition's segments. Calls block.

    Attributes:
        records: the number of records so far.
        times: the bounds of their timestamps.
    """

    def __init__(self, uploader: Uploader, offsets: range) -> None:
        self.records = 0
        self.times = NO_TIMES
        self._uploader = uploader
        self._offsets = offsets
        disk = OsFilesystem()  # A new segment keeps its index in memory, so no file is opened.
        self._factory = SegmentFiles(disk, OpenFiles(disk, files_max=1), index_interval_bytes=_INDEX_INTERVAL_BYTES)
        self._segments: list[Segment] = []
        self._files: dict[str, list[Extent]] = {}
        self._unsent = bytearray()
        self._epoch_max = 0

    def add(self, batches: Iterable[tuple[BatchHeader, bytes]]) -> None:
        """Append committed batches that overlap the range."""
        start, end = self._offsets.start, self._offsets.stop
        for header, batch in batches:
            if not header.record_count:
                continue
            if header.base_offset < start or header.next_offset > end:
                self._append_part(header, batch)
            else:
                self._append(header, batch)

    def seal(self) -> None:
        """Upload the rest. An empty batch marks the end of the range, if its last offset has no record."""
        end = self._offsets.stop
        if self._offsets and (not self._segments or self._segments[-1].next_offset < end):
            last = build_batch([NewRecord(None)], base_offset=Offset(end - 1))
            filler = filler_batch(decode_header(last))
            self._append(decode_header(filler), filler)
        if self._segments:
            self._seal(self._segments[-1])

    def describe(self, metadata: TableMetadata, epochs: Sequence[EpochStart], uploader: Uploader) -> StoredPartition:
        """Upload the checkpoint of the sealed table, and return the list of its files."""
        start, end = Offset(self._offsets.start), Offset(self._offsets.stop)
        first_epoch = epochs[0].epoch if epochs else self._epoch_max
        known = [each for each in epochs if each.start_offset < end] or [EpochStart(first_epoch, start)]
        snapshot = TableSnapshot(
            version=_VERSION,
            timestamp=metadata.created,
            next_offset=end,
            log_start_offset=start,
            last_stable_offset=end,
            leader_epoch=LeaderEpoch(known[-1].epoch),
            segments=tuple(segment.in_table() for segment in self._segments),
            origins=(),
            txn_ids=(),
            leader_epochs=tuple(
                LeaderEpochEntry(epoch=LeaderEpoch(epoch), start_offset=Offset(offset)) for epoch, offset in known
            ),
            metadata=metadata,
            chain_crc=NO_CRC,
            deleted_records_end=start,
        )
        checkpoint = snapshot.to_checkpoint(segment_details={each.name: each.details() for each in self._segments})
        files = {name: tuple(extents) for name, extents in self._files.items()}
        files[f"{DELTA_LOG_DIRECTORY}/{print_checkpoint_name(_VERSION)}"] = (
            uploader.add(encode_checkpoint(checkpoint)),
        )
        return StoredPartition(
            topic_id=metadata.topic_id,
            version=_VERSION,
            chain_crc=NO_CRC,
            end_offset=end,
            is_synced=True,
            tail=(),
            files=files,
            commits=(),
        )

    def _append_part(self, header: BatchHeader, batch: bytes) -> None:
        """Append only the records of a batch that are in the range."""
        index = run_steps(index_records(batch, header))
        first = bisect_left(index.offset_deltas, self._offsets.start - header.base_offset)
        end = bisect_left(index.offset_deltas, self._offsets.stop - header.base_offset)
        if first < end:
            records = index.decompressed or batch[BATCH_OVERHEAD:]
            kept = KeptRecords(records[index.positions[first] : index.positions[end]], end - first)
            part = sliced_batch(header, kept, last_offset_delta=index.offset_deltas[end - 1])
            self._append(decode_header(part), part)

    def _append(self, header: BatchHeader, batch: bytes | bytearray) -> None:
        if header.attributes & TRANSACTIONAL_BIT:
            batch = bytearray(batch)
            plain = header.attributes & ~TRANSACTIONAL_BIT
            header = replace_header(batch, header, attributes=plain, max_timestamp=header.max_timestamp)
        if not self._segments:
            self._begin(min(self._offsets.start, header.base_offset))
        elif self._segments[-1].size >= _SEGMENT_BYTES:
            self._seal(self._segments[-1])
            self._begin(self._segments[-1].next_offset)
        segment = self._segments[-1]
        segment.on_appended((header,), segment.size)
        self.records += header.record_count
        if times := record_times(header, batch):
            self.times = self.times.followed_by(RangeTimes(min(times), max(times)))
        self._epoch_max = max(self._epoch_max, header.leader_epoch)
        self._unsent += batch
        while len(self._unsent) >= EXTENT_BYTES_MAX:
            self._send(segment)

    def _begin(self, base_offset: int) -> None:
        name = next_generation(print_segment_file_name(Offset(base_offset)), keeps_records=True)
        self._segments.append(self._factory.named("", name, base_offset=base_offset))
        self._files[name] = []

    def _send(self, segment: Segment) -> None:
        self._files[segment.name].append(self._uploader.add(bytes(memoryview(self._unsent)[:EXTENT_BYTES_MAX])))
        del self._unsent[:EXTENT_BYTES_MAX]

    def _seal(self, segment: Segment) -> None:
        if self._unsent:
            self._send(segment)
        for rows in segment.index.take_new_rows(is_last=True):
            content = rows.content + encode_trailer(rows.content, row_size=rows.row_size)
            self._files[rows.path.removeprefix("/")] = [self._uploader.add(content)]
        segment.index.drop_memory()
