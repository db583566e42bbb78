"""Describes a partition's table for the check of readers' positions."""

from collections.abc import Sequence

from exactlog.core.deltalog.checkpoint_format import LeaderEpochEntry
from exactlog.core.deltalog.leader_epochs import begin_epoch
from exactlog.core.deltalog.table_segments import last_rewritten
from exactlog.core.deltalog.table_state import TableSnapshot, TableState
from exactlog.core.log.positions import EpochStart, PartitionHistory
from exactlog.core.model.ids import LeaderEpoch


def table_history(table: TableState | TableSnapshot) -> PartitionHistory:
    """Return the history of a published version."""
    return _history(table, table.leader_epochs, table.next_offset)


def leader_history(table: TableState, *, leader_epoch: int, end_offset: int) -> PartitionHistory:
    """Return the history of a partition whose leader has committed records after its newest version."""
    epochs = list(table.leader_epochs)
    if leader_epoch > table.leader_epoch:
        begin_epoch(epochs, LeaderEpoch(leader_epoch), start_offset=table.next_offset)
    return _history(table, epochs, end_offset)


def compacted_end(table: TableState | TableSnapshot) -> int:
    """Return the end of the last segment that compaction has rewritten, or 0."""
    rewritten = last_rewritten(table.segments)
    return 0 if rewritten is None else rewritten.next_offset


def _history(
    table: TableState | TableSnapshot, epochs: Sequence[LeaderEpochEntry], end_offset: int
) -> PartitionHistory:
    return PartitionHistory(
        topic_id=None if table.metadata is None else str(table.metadata.topic_id),
        start_offset=table.log_start_offset,
        end_offset=end_offset,
        epochs=tuple(EpochStart(entry.epoch, entry.start_offset) for entry in epochs),
        deleted_records_end=table.deleted_records_end,
        deleted_records_epoch=table.deleted_records_epoch,
        removed_tombstones_end=table.removed_tombstones_end,
        compacted_end=compacted_end(table),
        trimmed_timestamp=table.trimmed_timestamp,
        expired_timestamp=table.expired_timestamp,
    )
