"""Plans an export: which offsets of each partition remain, and how they are divided into commits and tasks.

All transactions below the last stable offset have ended, so the committed records between two such offsets never
change. A transaction that is open during a run starts at or after that offset, and a later run exports it. So each run
exports from the end of the previous run, or from the log start, up to the last stable offset.

A commit records that offset as a `ReadPosition`, which the next run checks before it resumes there.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from itertools import groupby

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.log.positions import LogChange, PartitionHistory, ReadPosition, check_position
from exactlog.core.model.errors import DataLossError, ExactlogError, LogChangedError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.losses import how_to_accept
from exactlog.pipeline.read.source import Extent, Slice

BYTES_PER_WAVE_DEFAULT = 4 * 1024 * 1024 * 1024
"""The amount of the log in one commit. A killed export loses at most this much work."""

_BYTES_PER_OFFSET_ASSUMED = 512
"""Used if a broker reports no sizes. Otherwise an upsert's driver would hold the whole backlog."""


class LogReplacedError(LogChangedError):
    """The topic was recreated or restored from an older copy, so it lacks records that were exported."""

    code = "log-replaced"


class RecordsLostError(DataLossError):
    """Records or tombstones were deleted before they were exported."""

    code = "records-lost"


class ExportedUpTo(Struct, frozen=True):
    """The export progress of one partition.

    Attributes:
        offset: the next offset to export.
        version: the delta version at which the earlier offsets were read, or None for a broker.
        epoch, compacted_end, stable_end: as in `ReadPosition`.
    """

    offset: int
    version: int | None = None
    epoch: int | None = None
    compacted_end: int = 0
    stable_end: int = 0

    @classmethod
    def of(cls, position: ReadPosition, version: int | None = None) -> ExportedUpTo:
        """Return the progress at a position."""
        return cls(position.offset, version, position.epoch, position.compacted_end, position.stable_end)

    @property
    def position(self) -> ReadPosition:
        """The position, without a topic id because progress is stored by topic id."""
        return ReadPosition(self.offset, None, self.epoch, self.compacted_end, self.stable_end)

    def after(self, previous: ExportedUpTo | None) -> ExportedUpTo:
        """Return the progress to store in place of `previous`, whose version remains if this one has none."""
        return self if previous is None or self.version is not None else replace(self, version=previous.version)


class Gap(Struct, frozen=True):
    """A partition's records before `end_offset` were lost without an export. `is_other_log` is as in `ChangeKind`."""

    end_offset: int
    is_other_log: bool = False


class LogPart(Struct, frozen=True):
    """The range that remains to be exported from one partition.

    Attributes:
        topic_id: distinguishes a recreated topic from its predecessor. It is the name if the source has no ids.
        end_offset: exclusive.
        version: the delta version to read, or None for a broker.
        size_bytes: the size of the range, or 0 if unknown.
    """

    topic: str
    partition: int
    topic_id: str
    start_offset: int
    end_offset: int
    version: int | None
    size_bytes: int

    @property
    def topic_partition(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)

    def as_slice(self) -> Slice:
        return Slice(
            topic=self.topic,
            partition=self.partition,
            start_offset=self.start_offset,
            end_offset=self.end_offset,
            version=self.version,
            size_bytes=self.size_bytes,
        )


def find_change(
    extent: Extent, done: ExportedUpTo, history: PartitionHistory | None, *, is_newest: bool
) -> LogChange | None:
    """Return the reason why the export of a partition cannot simply resume, if any. See `remaining_part`."""
    if not is_newest and done.offset >= extent.end_offset:
        return None
    history = history or PartitionHistory(topic_id=None, start_offset=0, end_offset=extent.end_offset)
    is_older = extent.version is not None and done.version is not None and extent.version < done.version
    return check_position(
        done.position, history, readable_from=extent.start_offset, has_fewer_versions=is_newest and is_older
    )


def rejection(where: str, change: LogChange) -> ExactlogError:
    """Build the error for a change that the user has not accepted."""
    if change.kind.is_other_log:
        accept = how_to_accept(LogReplacedError.code)
        return LogReplacedError(
            f"{where}, but {change.reason}",
            hint=f"Export into a new target. To keep the rows of the lost records and add the new ones, {accept}.",
        )
    accept = how_to_accept(RecordsLostError.code)
    return RecordsLostError(
        f"{where}, but {change.reason}",
        hint=f"Export more often than retention and compaction delete. To continue without these records, {accept}.",
    )


def remaining_part(
    topic_partition: TopicPartition,
    topic_id: str,
    extent: Extent,
    done: ExportedUpTo | None,
    *,
    is_newest: bool,
    accepted_losses: Collection[str] = (),
    history: PartitionHistory | None = None,
) -> LogPart | None:
    """Return the range that remains to be exported from a partition, or None if there is none.

    Args:
        extent: the partition's readable range.
        done: its export progress, or None if it was never exported.
        is_newest: whether the current log is read, rather than a past version.
        accepted_losses: the codes of the errors after which the export continues.
        history: the partition's history. Without it, only the extent is checked.

    Raises:
        LogReplacedError: the log no longer has the records that were exported.
        RecordsLostError: records or tombstones were deleted before they were exported.
    """
    start = extent.start_offset if done is None else max(done.offset, extent.start_offset)
    if done is not None and (change := find_change(extent, done, history, is_newest=is_newest)) is not None:
        where = f"topic {topic_partition.topic}, partition {topic_partition.partition}"
        error = rejection(f"{where}: it was exported {_up_to(done)}", change)
        if error.code not in accepted_losses:
            raise error
        start = change.resume.offset
    if start >= extent.end_offset:
        return None
    fraction = (extent.end_offset - start) / max(1, extent.end_offset - extent.start_offset)
    return LogPart(
        topic=topic_partition.topic,
        partition=topic_partition.partition,
        topic_id=topic_id,
        start_offset=start,
        end_offset=extent.end_offset,
        version=extent.version,
        size_bytes=int(extent.size_bytes * fraction),
    )


class Wave(Struct, frozen=True):
    """The work of one commit. Each partition's range continues that of the previous wave.

    Attributes:
        slices: the slices to read, in offset order within each partition.
        reached: each partition's progress afterwards. It includes the version only with the partition's last slice.
    """

    slices: tuple[Slice, ...]
    reached: Mapping[TopicPartition, ExportedUpTo]


def cut_into_waves(parts: Sequence[LogPart], stages: Iterable[Sequence[Slice]], *, bytes_max: int) -> Iterator[Wave]:
    """Divide an export into waves of about `bytes_max` or less, each with at least one stage.

    Args:
        parts: the ranges to export.
        stages: the same ranges as task-sized slices, in groups that must share a commit. The slices of each partition
            are in offset order.
    """
    taken: list[Slice] = []
    taken_bytes = 0
    for stage in stages:
        size = sum(map(estimated_bytes, stage))
        if taken and taken_bytes + size > bytes_max:
            yield _wave(taken, parts)
            taken, taken_bytes = [], 0
        taken += stage
        taken_bytes += size
    if taken:
        yield _wave(taken, parts)


def estimated_bytes(piece: Slice) -> int:
    return piece.size_bytes or (piece.end_offset - piece.start_offset) * _BYTES_PER_OFFSET_ASSUMED


def pack_into_tasks(slices: Sequence[Slice], *, bytes_max: int, tasks_min: int) -> list[tuple[Slice, ...]]:
    """Group a wave's slices into tasks. Small slices are combined as long as `tasks_min` tasks have work."""
    total = sum(piece.size_bytes for piece in slices)
    target = max(1, min(bytes_max, total // max(1, tasks_min)))
    tasks: list[tuple[Slice, ...]] = []
    taken: list[Slice] = []
    taken_bytes = 0
    for piece in slices:
        if taken and (not piece.size_bytes or taken_bytes + piece.size_bytes > target):
            tasks.append(tuple(taken))
            taken, taken_bytes = [], 0
        taken.append(piece)
        taken_bytes += piece.size_bytes
    if taken:
        tasks.append(tuple(taken))
    return tasks


def _wave(taken: Sequence[Slice], parts: Sequence[LogPart]) -> Wave:
    ends = {part.topic_partition: part.end_offset for part in parts}
    taken = sorted(taken, key=partition_of)
    reached = {}
    for topic_partition, pieces in groupby(taken, key=partition_of):
        last = list(pieces)[-1]
        is_whole = last.end_offset == ends[topic_partition]
        reached[topic_partition] = ExportedUpTo(last.end_offset, last.version if is_whole else None)
    return Wave(slices=tuple(taken), reached=reached)


def partition_of(piece: Slice) -> TopicPartition:
    return TopicPartition(piece.topic, piece.partition)


def _up_to(done: ExportedUpTo) -> str:
    version = "" if done.version is None else f", version {done.version}"
    return f"up to offset {done.offset}{version}"
