"""The ids of server-sent events, which let a client resume a stream in the same log.

An id is the offset of the last record that the client has, followed by the rest of its `ReadPosition`, as in
`17@86bb4d19c1a84f0e9d1f3a0b7c5e2d41.3`. A plain offset is also accepted, and is checked only against the log's range.
"""

from typing import Final

from exactlog.core.deltalog.table_history import leader_history
from exactlog.core.log.positions import (
    ORIGIN_PATTERN,
    ChangeKind,
    PartitionHistory,
    ReadPosition,
    check_position,
    parse_origin,
    print_origin,
)
from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.http.problems import ProblemError
from exactlog.storage.partition.partition_log import PartitionLog

EVENT_ID_PATTERN: Final = rf"^(-1|[0-9]{{1,19}}){ORIGIN_PATTERN}$"


def history_of(log: PartitionLog) -> PartitionHistory:
    """Return the history of an open partition."""
    return leader_history(log.table, leader_epoch=log.settings.leader_epoch, end_offset=log.high_watermark)


def print_event_id(position: ReadPosition) -> str:
    """Return the id with which a stream resumes at a position."""
    return f"{position.offset - 1}{print_origin(position)}"


def parse_event_id(text: str) -> ReadPosition:
    """Parse an id that matches `EVENT_ID_PATTERN`."""
    last_offset, at, origin = text.partition("@")
    return parse_origin(at + origin, offset=int(last_offset) + 1)


def resume_offset(log: PartitionLog, position: ReadPosition) -> int:
    """Return the offset from which a stream continues, or raise the problem that prevents it."""
    change = check_position(position, history_of(log))
    if change is None:
        return max(position.offset, log.log_start_offset)
    hint = f"To accept the loss, open the stream with from={change.resume.offset} and without Last-Event-ID."
    if change.kind is ChangeKind.TRIMMED:
        error = OffsetOutOfRangeError(str(log.topic_partition), oldest=log.log_start_offset)
        error.hint = hint
        raise error
    if change.kind is ChangeKind.RESTORED and position.topic_id is None:
        return position.offset  # A plain offset past the end gets the same problem as the parameter `from`.
    status, code = (409, "log-changed") if change.kind.is_other_log else (410, "data-loss")
    raise ProblemError(
        status,
        code,
        f"cannot resume the stream of {log.topic_partition}: {change.reason}",
        hint=hint,
    )
