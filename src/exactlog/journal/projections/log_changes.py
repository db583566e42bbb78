"""Checks a projection's position against the log, and words the errors."""

from exactlog.core.journal.errors import CursorMismatch, HeadLost
from exactlog.core.log.positions import ChangeKind, LogChange, PartitionHistory, ReadPosition, check_position


def change_at(position: ReadPosition, history: PartitionHistory) -> LogChange | None:
    """Apply `check_position`. An event journal needs every record, so compaction of unread offsets is a loss too."""
    change = check_position(position, history)
    if (change is not None and change.kind.is_other_log) or position.offset >= history.intact_from:
        return change
    start = max(history.start_offset, history.compacted_end)
    reason = f"offsets {position.offset} to {start - 1} were deleted or compacted before they were read"
    return LogChange(ChangeKind.TRIMMED, reason, history.begin(start))


def other_log(name: str, source: object, reason: object) -> CursorMismatch:
    """Build the error for a log that lacks records which the projection has applied."""
    return CursorMismatch(
        f"projection {name} cannot continue in {source}: {reason}",
        hint="call rebuild(), or keep the effects of the lost events and continue with run(accept_loss=True)",
    )


def records_lost(name: str, source: object, reason: object) -> HeadLost:
    """Build the error for records that were deleted before the projection applied them."""
    return HeadLost(
        f"projection {name} cannot continue in {source}: {reason}",
        hint="keep retention.ms and retention.bytes at -1; to continue without these records, open the journals with "
        "a store that has them and call run(accept_loss=True)",
    )
