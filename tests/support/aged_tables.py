"""Generates the history of a partition that received a record each second, without running a broker for that long."""

import time
from pathlib import Path
from typing import Any

from crc32c import crc32c

from exactlog.core.deltalog.checkpoint_format import encode_checkpoint
from exactlog.core.deltalog.compressed_format import compress_lines
from exactlog.core.deltalog.log_path import print_checkpoint_name, print_commit_name, print_compacted_name
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.deltalog.version_cleanup import PACK_VERSIONS
from exactlog.core.model.ids import DeltaVersion, LeaderEpoch, TimestampMs
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import assign_offset, decode_header
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.partition.pending_versions import TableChange
from exactlog.storage.partition.version_chain import VersionChain
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.segments.segment import Segment, SegmentFiles
from exactlog.storage.settings import LogSettings
from exactlog.testing import Broker

TOPIC = "readings"
PARTITION = f"topic={TOPIC}-part=0"
RECORDS_PER_SEGMENT = 7 * 24 * 3_600


def write_aged_directory(data_dir: Path, versions: int) -> Path:
    """Write a data directory whose one partition has this many versions, and return the partition's directory.

    `versions` is a multiple of 1,000. Each thousand has a pack and a checkpoint, as in release 0.3.0. A record's value
    is its offset, and version N ends at offset N.
    """
    with Broker(data_dir) as broker:
        broker.create_topic(TOPIC, config={"retention.ms": -1})
    history = _History(data_dir / PARTITION, first_ms=int(time.time() - versions) * 1_000)
    for version in range(1, versions):
        history.append()
        if (version + 1) % PACK_VERSIONS == 0:
            history.write_pack()
        if version == 10 or version % PACK_VERSIONS == 0 or version == versions - 1:
            history.write_checkpoint()
    return data_dir / PARTITION


def packs_in(directory: Path) -> list[tuple[int, int]]:
    """Return the version ranges of a partition's packs."""
    names = sorted(path.name.split(".") for path in directory.glob("_delta_log/[0-9]*.compacted.json"))
    return [(int(name[0]), int(name[1])) for name in names]


class _History:
    def __init__(self, directory: Path, *, first_ms: int) -> None:
        metadata = open_table(directory).metadata
        self._directory = directory
        self._delta_log = directory / "_delta_log"
        for path in (self._delta_log / print_commit_name(DeltaVersion(0)), *directory.glob("closed-at-*")):
            path.unlink()
        self._disk = OsFilesystem()
        self._files = SegmentFiles(self._disk, OpenFiles(self._disk, files_max=4))
        self._table = TableState(table=PARTITION)
        self._chain = VersionChain(self._table, LogSettings())
        self._time_ms = first_ms
        self._segments: list[Segment] = []
        self._batches: list[bytearray] = []
        self._lines: list[bytes] = []
        self._commit([], data_crc=0, change=TableChange(metadata=metadata))

    def append(self) -> None:
        offset = self._table.next_offset
        self._time_ms += 1_000
        if offset % RECORDS_PER_SEGMENT == 0:
            self._roll(offset)
        segment = self._segments[-1]
        batch = bytearray(build_batch([NewRecord(b"%d" % offset, timestamp_ms=TimestampMs(self._time_ms))]))
        assign_offset(batch, decode_header(batch), base_offset=offset, leader_epoch=LeaderEpoch(0))
        group = WriteGroup(segment, position=segment.size, base_offset=offset)
        group.add(decode_header(batch), batch, None)
        segment.on_appended(group.headers, group.position)
        self._batches.append(batch)
        self._commit([group], data_crc=crc32c(batch), times=[(offset, offset + 1, self._time_ms)])

    def write_pack(self) -> None:
        last = self._table.version
        name = print_compacted_name(first_version=DeltaVersion(last + 1 - len(self._lines)), last_version=last)
        (self._delta_log / name).write_bytes(b"".join(compress_lines(self._lines)))
        self._lines.clear()

    def write_checkpoint(self) -> None:
        self._write_batches()
        for rows in self._segments[-1].take_new_rows():
            rows.write(self._disk)
        details = {segment.name: segment.details() for segment in self._segments}
        checkpoint = self._table.freeze().to_checkpoint(segment_details=details)
        (self._delta_log / print_checkpoint_name(checkpoint.version)).write_bytes(encode_checkpoint(checkpoint))

    def _commit(self, groups: list[WriteGroup], **details: Any) -> None:
        write, decoded = self._chain.close(groups, now_ms=self._time_ms, **details)
        self._table.replay(decoded)
        self._lines.append(write.content)

    def _roll(self, offset: int) -> None:
        if self._segments:
            self._write_batches()
            self._segments[-1].seal_now()
        self._segments.append(self._files.new(str(self._directory), base_offset=offset))

    def _write_batches(self) -> None:
        with Path(self._segments[-1].path).open("ab") as file:
            file.writelines(self._batches)
        self._batches.clear()
