"""Reads a backup as `PathSource` reads a data directory, so that Spark needs neither a broker nor a shared disk.

A read that names a cut returns what a restore of that cut would: transactions that were open count as aborted, so every
transaction is in all of its topics or in none. A read that names no cut follows the newest one and stops at the last
stable offset, as a reader of a broker does. Streams and exports must read that way, because they remember an offset and
would otherwise skip a transaction that commits in a later cut.
"""

from collections.abc import Collection

from msgspec.structs import replace

from exactlog.backup.cut_filesystem import CutFilesystem
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.core.config.definition import nearest_name_hint
from exactlog.core.deltalog.log_path import print_partition_directory_name, print_segment_file_name
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicPartition
from exactlog.core.record.control_record_format import TransactionMarker, build_marker_batch
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent
from exactlog.pipeline.schema import COLUMN_NAMES
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.unpublished_tail import open_transactions, with_tail
from exactlog.storage.fs.overlay_filesystem import OverlayFilesystem


def choose_cut(options: ReadOptions) -> int:
    """Return the number of the cut that a batch read uses. Raises `NotFoundError`."""
    reader = BackupReader(open_store(options.path or ""))
    return reader.choose(cut=options.backup_cut, time_ms=options.backup_time_ms).number


class BackupSource(PathSource):
    """A `Source` over a backup in a directory or a bucket."""

    def __init__(self, options: ReadOptions, columns: Collection[str] = COLUMN_NAMES) -> None:
        super().__init__(options, columns)
        self._is_fixed = options.backup_cut is not None or options.backup_time_ms is not None
        self._reader: BackupReader | None = None
        self._files: CutFilesystem | None = None

    def close(self) -> None:
        super().close()
        self._files = None

    def _cut(self, *, refreshes: bool = False) -> CutFilesystem:
        options, before = self._options, self._files
        reader = self._reader = self._reader or BackupReader(open_store(options.path or ""))
        if before is not None and (not refreshes or self._is_fixed or reader.is_newest(before.manifest.number)):
            return before
        if options.backup_cut is not None:
            manifest = reader.manifest(options.backup_cut)  # without listing all cuts in every task
        else:
            manifest = reader.choose(time_ms=options.backup_time_ms)
        files = self._files = CutFilesystem(reader, manifest)
        self._tables.clear()
        self._with_tails.clear()
        return files

    def _find_tables(self) -> None:
        files = self._cut(refreshes=True)
        existing = {entry.topic for entry in files.manifest.partitions}
        for topic in self._options.topics:
            if topic not in existing:
                raise NotFoundError(
                    f"cut {files.manifest.number} of {files.root} holds no topic {topic}",
                    hint=nearest_name_hint(topic, existing),
                )
        for entry in files.manifest.partitions:
            if self._options.selects_topic(entry.topic):
                self._open(TopicPartition(entry.topic, entry.partition))
        self.topic_ids = {key.topic: str(table.metadata.topic_id) for key, table in self._tables.items()}

    def _find_tails(self) -> None:
        for topic_partition, table in self._tables.items():
            if topic_partition not in self._with_tails:
                self._with_tails[topic_partition] = self._extend(topic_partition, table)

    def _open(self, topic_partition: TopicPartition) -> TableReader:
        files = self._cut()
        if topic_partition not in self._tables:
            name = print_partition_directory_name(*topic_partition)
            if name not in files.entries:
                raise NotFoundError(
                    f"cut {files.manifest.number} of {files.root} holds no partition {topic_partition}",
                    hint="Check that the topic was not deleted.",
                )
            self._tables[topic_partition] = TableReader(files, f"{files.root}/{name}")
        return self._tables[topic_partition]

    def _extend(self, topic_partition: TopicPartition, table: TableReader) -> TableReader:
        """Add the cut's unpublished tail. For a fixed cut, also add in memory the markers that a restore appends."""
        files, name = self._cut(), print_partition_directory_name(*topic_partition)
        directory, overlay = f"{files.root}/{name}", OverlayFilesystem(files)
        extended = with_tail(directory, table, None, filesystem=files) if files.partition(name).tail else table
        producer_ids = open_transactions(extended, table.snapshot()) if self._is_fixed else {}
        if not producer_ids:
            return extended
        end_offset, manifest = extended.snapshot().next_offset, files.manifest
        markers = [
            build_marker_batch(
                TransactionMarker(is_commit=producer_id in files.entries[name].committing, coordinator_epoch=0),
                producer_id=ProducerId(producer_id),
                producer_epoch=ProducerEpoch(0),
                timestamp_ms=TimestampMs(manifest.time_ms),
                base_offset=Offset(offset),
                leader_epoch=LeaderEpoch(manifest.leader_epoch),
            )
            for offset, producer_id in enumerate(producer_ids, start=end_offset)
        ]
        overlay.open(f"{directory}/{print_segment_file_name(end_offset)}", create=True).write_at(markers, 0)
        return with_tail(directory, table, None, filesystem=overlay)

    def _last_write_ms(self, topic_partition: TopicPartition, table: TableReader) -> int:  # noqa: ARG002
        return self._cut().manifest.time_ms

    def _extent(self, topic_partition: TopicPartition, table: TableReader) -> Extent | None:
        """Leave out the markers that `_extend` has added."""
        extent = super()._extent(topic_partition, table)
        end_offset = self._cut().partition(print_partition_directory_name(*topic_partition)).end_offset
        return None if extent is None else replace(extent, end_offset=min(extent.end_offset, end_offset))
