"""The pending end of a partition's log: batches that have offsets but are not committed yet."""

from msgspec import Struct

from exactlog.core.log.producer_state import ProducerEntry, ProducerStates
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_TIMESTAMP, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs
from exactlog.core.record.batch_format import BatchHeader, assign_offset, decode_header, set_log_append_time
from exactlog.core.record.control_record_format import TransactionMarker, build_marker
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.partition.active_segment import ActiveSegment
from exactlog.storage.partition.committed_log import CommittedLog
from exactlog.storage.partition.pending_versions import PendingVersions
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.storage.settings import LogSettings


class Appended(Struct, frozen=True, gc=False):
    """The offset of a batch, assigned now or on an earlier attempt. Report it only after it is committed."""

    base_offset: Offset
    log_append_time_ms: TimestampMs


class AppendRejected(Struct, frozen=True, gc=False):
    """The batch was rejected, and nothing was appended."""

    error_code: ErrorCode
    message: str


class PendingLog:
    """Assigns offsets and file positions to batches, and collects them in write groups.

    A reset replaces the whole object with a new one that starts at the committed state.

    Attributes:
        offset: the offset of the next record.
        producers: the producer state, including pending batches.
        open_group: the group that the next batch joins, or None if that batch starts a new group.
        forming_bytes: the size of the groups that are waiting for the next round.
    """

    __slots__ = (
        "_directory",
        "_files",
        "_forming",
        "_leader_epoch",
        "_segment",
        "_settings",
        "_versions",
        "forming_bytes",
        "offset",
        "open_group",
        "producers",
    )

    def __init__(
        self,
        committed: CommittedLog,
        versions: PendingVersions,
        settings: LogSettings,
        *,
        files: SegmentFiles,
        directory: str,
    ) -> None:
        self.offset = committed.end_offset
        self.producers = ProducerStates(committed.producers.entries())
        self.open_group: WriteGroup | None = None
        self._forming: list[WriteGroup] = []
        self.forming_bytes = 0
        self._versions = versions
        self._files = files
        self._directory = directory
        self._segment = ActiveSegment(committed.active_segment(), settings)
        self.apply(settings)

    def apply(self, settings: LogSettings) -> None:
        """Apply new topic settings from the next append on."""
        self._settings = settings
        self._leader_epoch = LeaderEpoch(settings.leader_epoch)
        self._segment.apply(settings)

    def append(self, header: BatchHeader, batch: memoryview, now_ms: int) -> Appended:
        """Append an accepted data batch.

        The offset, the leader epoch and, with LogAppendTime, the timestamp are written into `batch`.
        """
        append_time = NO_TIMESTAMP
        if self._settings.log_append_time:
            append_time = TimestampMs(now_ms)
            set_log_append_time(batch, 0, timestamp_ms=append_time)
            header = decode_header(batch)
        base_offset = self.offset
        assigned = assign_offset(batch, header, base_offset, self._leader_epoch)
        self._join(assigned, batch, self.producers.replay(assigned), now_ms)
        return Appended(base_offset, append_time)

    def append_marker(
        self, marker: TransactionMarker, producer_id: ProducerId, producer_epoch: ProducerEpoch, now_ms: int
    ) -> tuple[Appended, int]:
        """Append an accepted transaction marker. Return its offset and its size in bytes."""
        timestamp_ms, base_offset, append_time = TimestampMs(now_ms), self.offset, NO_TIMESTAMP
        batch: Buffer
        batch, header = build_marker(
            marker, producer_id, producer_epoch, timestamp_ms, base_offset=base_offset, leader_epoch=self._leader_epoch
        )
        if self._settings.log_append_time:
            append_time, batch = timestamp_ms, bytearray(batch)
            set_log_append_time(batch, 0, timestamp_ms=append_time)
            header = decode_header(batch)
        producer, aborted = self.producers.replay_marker(header, marker)
        group = self._join(header, batch, producer, now_ms)
        if aborted is not None:
            group.aborted.append(aborted)
        return Appended(base_offset, append_time), len(batch)

    def _join(self, header: BatchHeader, batch: Buffer, producer: ProducerEntry | None, now_ms: int) -> WriteGroup:
        """Add a batch to the open group or a new one. Roll the segment first if the batch does not fit."""
        size_bytes = len(batch)
        if not self._segment.has_room_for(header, size_bytes):
            self.begin_segment(header.base_offset)
        group = self.open_group or self._begin_group(header, now_ms)
        group.add(header, batch, producer)
        group.first_undecided_offset = self.producers.first_undecided_offset
        self.forming_bytes += size_bytes
        self._segment.position = group.end_position
        self.offset = group.end_offset
        return group

    def _begin_group(self, header: BatchHeader, now_ms: int) -> WriteGroup:
        active = self._segment
        group = WriteGroup(active.segment, position=active.position, base_offset=header.base_offset)
        if group.is_new_segment:
            active.begin(header, now_ms)
        self._versions.open().groups.append(group)
        self._forming.append(group)
        self.open_group = group
        return group

    @property
    def is_forming(self) -> bool:
        """Whether any group is waiting for the next round."""
        return bool(self._forming)

    def take_forming(self) -> list[WriteGroup]:
        """Close the open group and return all waiting groups for a round."""
        taken, self._forming = self._forming, []
        self.open_group, self.forming_bytes = None, 0
        return taken

    def begin_segment(self, base_offset: int) -> None:
        """Direct the next batch to a new segment."""
        self._segment = ActiveSegment(self._files.new(self._directory, base_offset=base_offset), self._settings)
        self.open_group = None
