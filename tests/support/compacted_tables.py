"""Helpers for offline compaction, and for reading a partition before and after it."""

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.log.compaction import PartitionToCompact, compact_partition
from exactlog.node.clock import SystemClock
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.commit_journal_replay import JournaledTail
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.verify.partition import verify_table

COMPACT = TopicConfig(
    overrides={"cleanup.policy": "compact"}, cleanup_policy=("compact",), segment_bytes=1_500, index_interval_bytes=300
)
NOW_MS = SystemClock().now_ms()


class ClockAt:
    """A clock fixed at one time."""

    def __init__(self, time_ms):
        self.time_ms = time_ms

    def now_ms(self):
        return self.time_ms

    def monotonic_ms(self):
        return self.time_ms


def place_of(root, table, *, config=COMPACT, is_dry_run=False):
    """Build the `PartitionToCompact` for a table."""
    metadata = table.metadata
    return PartitionToCompact(
        root=str(root),
        name=print_partition_directory_name(metadata.topic, metadata.partition),
        topic=metadata.topic,
        partition=metadata.partition,
        topic_id=metadata.topic_id,
        config=config,
        leader_epoch=table.snapshot().leader_epoch + 1,
        node_id=1,
        boot_epoch=None,
        tail=JournaledTail(),
        is_dry_run=is_dry_run,
    )


def compact_at(root, name, *, filesystem=None, now_ms=NOW_MS, keys_max=1_000, config=COMPACT, is_dry_run=False):
    """Compact the partition in the directory `name`, and return the result."""
    disk = OsFilesystem() if filesystem is None else filesystem
    place = place_of(root, TableReader(disk, f"{root}/{name}"), config=config, is_dry_run=is_dry_run)
    return compact_partition(place, keys_max=keys_max, filesystem=disk, clock=ClockAt(now_ms))


def committed(root, name, *, filesystem=None, **as_of):
    """Return the records that a read_committed consumer sees."""
    return list(TableReader(filesystem or OsFilesystem(), f"{root}/{name}").read(**as_of))


def everything(root, name, *, filesystem=None, **as_of):
    """Return all records, including uncommitted ones and markers."""
    table = TableReader(filesystem or OsFilesystem(), f"{root}/{name}")
    return list(table.read(isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True, **as_of))


def newest_by_key(records):
    """Return the newest record of each key, omitting keys whose newest record is a tombstone."""
    newest = {record.key: record for record in records if record.key is not None}
    return {key: record for key, record in newest.items() if record.value is not None}


def findings_of(root, name, *, filesystem=None):
    """Return the findings of deep verification, except notes on segments that await deletion."""
    report = verify_table(filesystem or OsFilesystem(), f"{root}/{name}", is_deep=True)
    return [finding for finding in report.findings if str(finding.kind) != "segment-removed"]
