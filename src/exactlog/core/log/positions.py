"""The position of a reader in a partition, and the one check of whether the reader may continue there.

An offset alone names a record only while the log is append-only. The log can also be trimmed, compacted, deleted and
created again, or restored from a backup, and it can then grow past the offset. So a position also holds the topic id
and the leader epoch of the record before it (as in KIP-320). The topic id reveals a recreated topic. The epoch reveals
a restore, because a restored broker writes under an epoch that the lost records never had.

See docs/positions.md.
"""

import re
from bisect import bisect_left
from collections.abc import Sequence
from enum import Enum
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import DecodeError

FORK_STEP_MIN: Final = 100
"""A broker that starts on a copy of its data directory raises its leader epoch by at least this much."""

ORIGIN_PATTERN: Final = r"(?:@([0-9a-f]{32})?(?:\.([0-9]{1,10})?(?:\.([0-9]{1,19})?(?:\.([0-9]{1,19}))?)?)?)?"
"""Matches the result of `print_origin`."""


class ReadPosition(Struct, frozen=True, omit_defaults=True):
    """A reader's position in one partition. Older releases stored only some fields, and only those are checked.

    Attributes:
        offset: the next offset to read.
        topic_id: the topic's id, or None if it is unknown.
        epoch: the leader epoch of the offset before `end`, or None if it is unknown.
        compacted_end: the reader never saw a value that a tombstone below this offset deletes, because the log was
            compacted that far before the reader started. It is 0 once `offset` has passed it.
        stable_end: the last stable offset, if the reader stopped before it, and otherwise 0. The commit markers of
            records that were read can be anywhere below it.
    """

    offset: int
    topic_id: str | None = None
    epoch: int | None = None
    compacted_end: int = 0
    stable_end: int = 0

    @property
    def end(self) -> int:
        """The end of the offsets on which the reader's results depend."""
        return max(self.offset, self.stable_end)


class EpochStart(NamedTuple):
    """A leader epoch and its first offset."""

    epoch: int
    start_offset: int


class PartitionHistory(Struct, frozen=True, kw_only=True):
    """The facts about a partition against which a position is checked.

    Attributes:
        topic_id: None if the broker reports no ids.
        start_offset: the log start offset.
        end_offset: the high watermark.
        epochs: the leader epochs of the remaining offsets in ascending order. Empty if the broker does not report them.
        deleted_records_end: the offsets from here to `start_offset` held only transaction markers and aborted
            records. None if the broker does not report it.
        deleted_records_epoch: the leader epoch of the offset before `deleted_records_end`, or 0 if it is unknown.
        removed_tombstones_end: the offset after the last tombstone that compaction has removed, or 0.
        compacted_end: the offset up to which the partition has been compacted, or 0.
        restored_epoch: the first leader epoch after the broker's last restore from a backup or from a cluster member
            that may have lacked records. It is 0 if there was none, or if the broker does not report it.
        trimmed_timestamp: the greatest timestamp that a trim or `retention.bytes` is known to have deleted, or 0.
        expired_timestamp: the same for `retention.ms`. `deleted_times` explains both.
        archived_start: the first archived offset, if the reader continues through the partition's archives.
    """

    topic_id: str | None
    start_offset: int
    end_offset: int
    epochs: tuple[EpochStart, ...] = ()
    deleted_records_end: int | None = None
    deleted_records_epoch: int = 0
    removed_tombstones_end: int = 0
    compacted_end: int = 0
    restored_epoch: int = 0
    trimmed_timestamp: int = 0
    expired_timestamp: int = 0
    archived_start: int | None = None

    @property
    def complete_from(self) -> int:
        """The first offset from which no record has been trimmed."""
        if self.archived_start is not None:
            return self.archived_start
        return (
            self.start_offset if self.deleted_records_end is None else min(self.start_offset, self.deleted_records_end)
        )

    @property
    def readable_start(self) -> int:
        """The first offset that the reader can get, from the log or its archives."""
        return self.start_offset if self.archived_start is None else self.archived_start

    @property
    def intact_from(self) -> int:
        """The first offset from which neither trimming nor compaction has removed a record."""
        return max(self.complete_from, self.compacted_end)

    @property
    def intact_start(self) -> int:
        """The first offset that can be fetched, of those from `intact_from` on."""
        return max(self.start_offset, self.compacted_end)

    def count_lost(self, offset: int) -> int:
        """Count the offsets from a reader's next one to the last deleted record. Markers between records count too."""
        return max(0, self.complete_from - offset)

    def begin(self, offset: int) -> ReadPosition:
        """Return the position of a reader that starts at an offset."""
        return self.advance(ReadPosition(0), offset)

    def advance(self, position: ReadPosition, offset: int, *, stable_end: int = 0) -> ReadPosition:
        """Return the position of a reader that has read from a checked position up to an offset.

        Args:
            position: where it was before.
            offset: the next offset to read.
            stable_end: the offset up to which it could have read.
        """
        compacted = position.compacted_end if position.offset else max(self.compacted_end, self.removed_tombstones_end)
        return ReadPosition(
            offset,
            self.topic_id,
            self.epoch_before(max(offset, stable_end)),
            compacted_end=compacted if compacted > offset else 0,
            stable_end=stable_end if stable_end > offset else 0,
        )

    def epoch_before(self, offset: int) -> int | None:
        """Return the epoch of the previous offset, or None if it is unknown.

        At the log start this is the oldest known epoch, so that a restore to an earlier state is still noticed.
        """
        if offset == 0 or not self.epochs:
            return None
        count = bisect_left(self.epochs, offset, key=_start_of)
        if count:
            return self.epochs[count - 1].epoch
        return self.epochs[0].epoch if offset == self.epochs[0].start_offset == self.start_offset else None


MISSING_PARTITION: Final = PartitionHistory(topic_id=None, start_offset=0, end_offset=0)


class EpochSource(Enum):
    """The origin of a position's epoch. A writer knows only the leader's, which an election can change unnoticed."""

    RECORD = "record"
    LEADER_BEFORE_WRITE = "leader-before-write"
    LEADER_AFTER_WRITE = "leader-after-write"


class ChangeKind(Enum):
    """The ways in which a log can change so that a reader cannot simply continue."""

    RECREATED = "recreated"
    RESTORED = "restored"
    TRIMMED = "trimmed"
    TOMBSTONES_REMOVED = "tombstones-removed"

    @property
    def is_other_log(self) -> bool:
        """Whether records that the reader has read are no longer in the log. Otherwise unread ones were deleted."""
        return self in {ChangeKind.RECREATED, ChangeKind.RESTORED}


class LogChange(Struct, frozen=True):
    """The reason why a reader cannot continue.

    Attributes:
        reason: a sentence for an error message. It does not name the partition.
        resume: the position from which the reader continues if the user accepts the loss.
    """

    kind: ChangeKind
    reason: str
    resume: ReadPosition


def check_position(
    position: ReadPosition,
    history: PartitionHistory,
    *,
    needs_every_record: bool = False,
    needs_tombstones: bool = True,
    readable_from: int | None = None,
    is_at_marker: bool = False,
    has_fewer_versions: bool = False,
) -> LogChange | None:
    """Return None if reading on from a position gives exactly the records that the reader lacks.

    Args:
        needs_every_record: whether a record that compaction removed is a loss.
        needs_tombstones: whether a tombstone that compaction removed is a loss.
        readable_from: the log start offset that the reader sees. A past version can start before the history does.
        is_at_marker: whether the reader knows that its next offset is a transaction marker.
        has_fewer_versions: whether the log's newest delta version is below one that the reader has read.
    """
    if readable_from is not None:
        history = replace(history, start_offset=readable_from)
    if is_at_marker and history.deleted_records_end is None and position.offset == history.start_offset - 1:
        # Apache Kafka does not report what it deleted, but the reader knows that it lacks only the marker.
        position = replace(position, offset=history.start_offset)
    if (change := check_continuity(position, history)) is not None:
        return change
    if needs_every_record and position.offset < history.intact_from:
        reason = (
            f"offsets {position.offset} to {history.intact_start - 1} were deleted or compacted before they were read"
        )
        return LogChange(ChangeKind.TRIMMED, reason, history.begin(history.intact_start))
    if position.offset < history.complete_from:
        reason = f"offsets {position.offset} to {history.readable_start - 1} were deleted before they were read"
        return LogChange(ChangeKind.TRIMMED, reason, history.begin(history.readable_start))
    if needs_tombstones and (change := check_tombstones(position, history)) is not None:
        return change
    # A position that an older release stored has no epoch, but the versions can still reveal an older copy.
    if has_fewer_versions and position.epoch is None:
        reason = "the log has fewer versions than were read: it was restored from an older copy"
        return LogChange(ChangeKind.RESTORED, reason, history.begin(position.offset))
    return None


def check_planned_read(
    start: ReadPosition, end: ReadPosition, history: PartitionHistory, *, needs_tombstones: bool
) -> LogChange | None:
    """Return None if the log still is the one in which a range was planned.

    The history may lack the unpublished tail, so a position after its end is not a change. The read itself fails if the
    log is really shorter, or if records were deleted.
    """
    if start.offset > history.end_offset:
        return check_continuity(start, replace(history, end_offset=start.offset))
    furthest = end if end.offset <= history.end_offset else start
    if (change := check_continuity(furthest, history)) is not None:
        return change
    return check_tombstones(start, history) if needs_tombstones else None


def check_written(position: ReadPosition, history: PartitionHistory, *, has_last_commit: bool) -> LogChange | None:
    """Return None if the log has not lost a writer's records. The position is the log's end after its last write.

    Args:
        has_last_commit: whether the broker still has the progress that the writer committed with those records. A
            restore has then lost only the offsets of other producers.
    """
    if has_last_commit:
        position = ReadPosition(0, position.topic_id)
    return check_continuity(position, history)


def check_continuity(
    position: ReadPosition, history: PartitionHistory, source: EpochSource = EpochSource.RECORD
) -> LogChange | None:
    """Return None if the log still is the one that was read up to a position. It may have deleted any records."""
    offset = position.end
    if None not in {position.topic_id, history.topic_id} and position.topic_id != history.topic_id:
        reason = (
            f"the topic was deleted and recreated, or belongs to another log: its id was "
            f"{position.topic_id}, and is now {history.topic_id}"
        )
        return LogChange(ChangeKind.RECREATED, reason, history.begin(history.start_offset))
    is_checkable = position.epoch is not None and bool(history.epochs) and offset > history.epochs[0].start_offset
    if offset > history.end_offset:
        found = f"now ends at offset {history.end_offset}"
    elif is_checkable and _is_other_epoch(history.epoch_before(offset), position, history, source):
        found = f"now has other records from offset {_fork_offset(position, history)} on"
    elif (
        position.epoch is not None
        and position.epoch < history.deleted_records_epoch
        and _is_other_epoch(history.deleted_records_epoch, position, history, source)
        # A trim during the requests for a history puts this end after its start offset.
        and offset >= max(history.complete_from, history.deleted_records_end or 0)
    ):
        found = "has since had other records below that offset, which are deleted"
    else:
        return None
    if is_checkable and all(each.epoch != position.epoch for each in history.epochs):
        found += "; if it was restored more than once, earlier records may differ too"
    reason = f"the log was restored from an older copy or has lost records: it had reached offset {offset}, and {found}"
    resume_offset = max(history.start_offset, min(position.offset, _fork_offset(position, history)))
    return LogChange(ChangeKind.RESTORED, reason, history.begin(resume_offset))


def _is_other_epoch(found: int | None, position: ReadPosition, history: PartitionHistory, source: EpochSource) -> bool:
    if source is EpochSource.RECORD or found is None or position.epoch is None:
        return found != position.epoch
    if found >= position.epoch:
        return found - position.epoch >= FORK_STEP_MIN  # a smaller step is an election
    # The leader has changed since the write, or a later backup has replaced an earlier restore.
    return source is EpochSource.LEADER_BEFORE_WRITE or found < history.restored_epoch


def check_tombstones(position: ReadPosition, history: PartitionHistory) -> LogChange | None:
    """Return None unless compaction has removed unread tombstones, which is a loss that no fetch reports."""
    offset = position.offset
    # A reader at offset 0 holds no key that a tombstone would have deleted.
    if offset > 0 and history.removed_tombstones_end > max(offset, position.compacted_end):
        reason = (
            f"compaction removed tombstones between offsets {offset} and {history.removed_tombstones_end - 1} before "
            "they were read, so the deletion of their keys would be missed"
        )
        return LogChange(ChangeKind.TOMBSTONES_REMOVED, reason, history.begin(max(offset, history.start_offset)))
    return None


def _fork_offset(position: ReadPosition, history: PartitionHistory) -> int:
    """Return the first offset that may differ from what the reader has read: the start of the first later epoch."""
    later = [each.start_offset for each in history.epochs if position.epoch is not None and each.epoch > position.epoch]
    return min(position.end, history.end_offset, *later)


def shared_end(epochs: Sequence[EpochStart], history: PartitionHistory) -> int | None:
    """Return the offset below which a log with these epochs had the same records, or None if that is unknown.

    One epoch cannot show this after a second restore, because the logs may have diverged before that epoch began.
    """
    common = {each.epoch for each in epochs} & {each.epoch for each in history.epochs}
    if not common:
        return 0 if epochs and epochs[0].start_offset == history.start_offset == 0 else None
    last = max(common)
    return min([history.end_offset, *(each.start_offset for each in (*epochs, *history.epochs) if each.epoch > last)])


def _start_of(entry: EpochStart) -> int:
    return entry.start_offset


def print_origin(position: ReadPosition) -> str:
    """Format the part of a cursor that follows its offset: `@TOPIC_ID.EPOCH.COMPACTED_END.STABLE_END`.

    Unknown parts are empty, and are omitted at the end.
    """
    topic_id = "" if position.topic_id is None else UUID(position.topic_id).hex
    epoch = "" if position.epoch is None else position.epoch
    return f"@{topic_id}.{epoch}.{position.compacted_end or ''}.{position.stable_end or ''}".rstrip(".@")


def parse_origin(text: str, *, offset: int) -> ReadPosition:
    """Combine an offset with the result of `print_origin`. Raise `DecodeError` if it is malformed."""
    found = re.fullmatch(ORIGIN_PATTERN, text)
    if found is None:
        raise DecodeError(f"{text!r} is not a topic id and an epoch")
    topic_id, epoch, compacted_end, stable_end = found.groups()
    return ReadPosition(
        offset,
        topic_id and str(UUID(topic_id)),
        None if epoch is None else int(epoch),
        int(compacted_end or 0),
        int(stable_end or 0),
    )
