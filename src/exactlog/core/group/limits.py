"""The limits that a group coordinator enforces."""

import re
from collections.abc import Iterable
from typing import Final

from msgspec import Struct

SINK_PREFIX: Final = "exactlog-sink-"
"""The prefix of the groups whose offsets record what a Spark sink or a load has written. Those never expire."""
ARCHIVE_PREFIX: Final = f"{SINK_PREFIX}archive-"
"""Before a topic's id, it names the groups whose offsets record the topic's archives."""
REDRIVE_SUFFIX: Final = ".exactlog-redrive"
"""After a share group's id, it names the group whose offsets record the redriven dead letters. Those never expire."""
READER_PREFIX: Final = "exactlog-reader-"
"""The prefix of the groups to which streams and exports copy their progress. Those never expire."""
PROCESSOR_MARK: Final = "exactlog.processor/"
"""The metadata of a `Processor`'s offsets starts with this. A reset keeps only this mark, which has no position."""

SINK_RECORD_NOTE: Final = (
    "This group is not a consumer and has no lag. It records what a Spark sink or a load has written. If you delete or "
    "reset it, a repeated batch or load writes its rows again."
)
_READER_NOTE: Final = (
    "This group shows the lag of a Spark stream or an export, and has no members even while that runs. Resetting or "
    "deleting it does not move the reader, whose progress is in its checkpoint or table."
)
_ARCHIVE_NOTE: Final = (
    "This group is not a consumer and has no lag. It records a topic's archives. If you delete it, reads can omit "
    "archived records without an error. To forget an archive, use `exactlog topic archives --forget`."
)
_ARCHIVE_CLAIM: Final = re.compile(f"{ARCHIVE_PREFIX}[0-9a-f-]{{36}}(-[0-9]+)?")


def purpose_note(group_id: str) -> str | None:
    """Explain a group that looks unused, because its offsets are not those of a consumer."""
    if is_lag_report(group_id):
        return _READER_NOTE
    if group_id.endswith(REDRIVE_SUFFIX):
        return "This group records which dead letters were redriven. Without it, the next redrive resends all of them."
    if _ARCHIVE_CLAIM.fullmatch(group_id):
        return _ARCHIVE_NOTE
    return SINK_RECORD_NOTE if is_sink_record(group_id) else None


def purpose_label(group_id: str) -> str | None:
    """Return the short form of `purpose_note`, for a list."""
    if is_lag_report(group_id):
        return "lag report"
    if group_id.endswith(REDRIVE_SUFFIX):
        return "redrive progress"
    if _ARCHIVE_CLAIM.fullmatch(group_id):
        return "archive progress"
    return "sink or load progress" if is_sink_record(group_id) else None


def is_sink_record(group_id: str) -> bool:
    """Return whether a group's offsets are the record of a sink or a load, and so are not positions in a topic."""
    return group_id.startswith(SINK_PREFIX)


def is_lag_report(group_id: str) -> bool:
    """Return whether a group's offsets are only a copy of the progress of a stream or an export."""
    return group_id.startswith(READER_PREFIX)


def is_processor_group(metadata: Iterable[str | None]) -> bool:
    """Return whether a group belongs to a `Processor`, given the metadata of its offsets."""
    return any((each or "").startswith(PROCESSOR_MARK) for each in metadata)


def is_write_record(group_id: str) -> bool:
    """Return whether a group's offsets record what a sink, a load or a redrive has written."""
    return is_sink_record(group_id) or group_id.endswith(REDRIVE_SUFFIX)


class GroupLimits(Struct, frozen=True):
    """Kafka's group settings. The defaults are Kafka's, except for the initial rebalance delay and kept offsets."""

    session_timeout_ms_min: int = 6_000
    session_timeout_ms_max: int = 1_800_000
    initial_rebalance_delay_ms: int = 0
    members_max: int = 2**31 - 1
    offset_metadata_bytes_max: int = 4_096
    offsets_retention_ms: int = 7 * 24 * 60 * 60 * 1_000
    keeps_transactional_offsets: bool = True
    consumer_session_timeout_ms: int = 45_000
    consumer_heartbeat_interval_ms: int = 5_000
    consumer_members_max: int = 2**31 - 1
    assignors: tuple[str, ...] = ("uniform", "range")
    """The assignors that members may choose. The first is the default."""
    assignment_interval_ms: int = 1_000
    migration_policy: str = "bidirectional"
    """The directions in which a group with members may change its protocol."""
