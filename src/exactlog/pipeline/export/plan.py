"""Plans an export: which offsets of each partition remain, and how they are divided into commits and tasks.

All transactions below the last stable offset have ended, so the committed records between two such offsets never
change. A transaction that is open during a run starts at or after that offset, and a later run exports it. So each run
exports from the end of the previous run, or from the log start, up to the last stable offset.

A commit records that offset and the delta version that was read. The offset is where the next run resumes. The version
reveals a log that has been replaced by an older copy of itself.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import DataLossError, LogChangedError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.source import Extent, Slice

BYTES_PER_WAVE_DEFAULT = 4 * 1024 * 1024 * 1024
"""The amount of the log in one commit. A killed export loses at most this much work."""

_BYTES_PER_OFFSET_ASSUMED = 512
"""Used if a broker reports no sizes. Otherwise an upsert's driver would hold the whole backlog."""


class LogReplacedError(LogChangedError):
    """The log ends before the exported offset, so it is another log or an older copy."""

    code = "log-replaced"


class RecordsLostError(DataLossError):
    """Records were deleted, by retention or by request, before they were exported."""

    code = "records-lost"


class ExportedUpTo(Struct, frozen=True):
    """The export progress of one partition.

    Attributes:
        offset: the next offset to export.
        version: the delta version at which the earlier offsets were read, or None for a broker.
    """

    offset: int
    version: int | None = None

    def after(self, previous: "ExportedUpTo | None") -> "ExportedUpTo":
        """Return the progress to store in place of `previous`, whose version remains if this one has none."""
        return self if previous is None or self.version is not None else replace(self, version=previous.version)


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


def remaining_part(
    topic_partition: TopicPartition,
    topic_id: str,
    extent: Extent,
    done: ExportedUpTo | None,
    *,
    is_newest: bool,
    fail_on_data_loss: bool = True,
) -> LogPart | None:
    """Return the range that remains to be exported from a partition, or None if there is none.

    Args:
        extent: the partition's readable range.
        done: its export progress, or None if it was never exported.
        is_newest: whether the current log is read, rather than a past version.
        fail_on_data_loss: whether to fail if records were deleted before they were exported.

    Raises:
        LogReplacedError: the current log ends before the exported offset.
        RecordsLostError: there is a gap between the exported offset and the log start.
    """
    start = extent.start_offset if done is None else done.offset
    if done is not None:
        is_older = None not in (extent.version, done.version) and (extent.version or 0) < (done.version or 0)
        if is_newest and (is_older or extent.end_offset < done.offset):
            raise LogReplacedError(
                f"topic {topic_partition.topic}, partition {topic_partition.partition}: the log {_end_of(extent)}, "
                f"and has been exported {_up_to(done)}; it is another log, or an older copy",
                hint="Export into another directory, or restore the log that was exported.",
            )
        if start < extent.start_offset:
            if fail_on_data_loss:
                raise RecordsLostError(
                    f"topic {topic_partition.topic}, partition {topic_partition.partition}: offsets {start} to "
                    f"{extent.start_offset - 1} were removed before they were exported",
                    hint="Export more often than retention deletes. To continue without these records, pass "
                    "--allow-loss or fail_on_data_loss=False.",
                )
            start = extent.start_offset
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


def cut_into_waves(
    parts: Sequence[LogPart], slices: Mapping[TopicPartition, Sequence[Slice]], *, bytes_max: int
) -> Iterator[Wave]:
    """Divide an export into waves of about `bytes_max` or less, each with at least one slice.

    Args:
        parts: the ranges to export.
        slices: the same ranges, split into task-sized slices in offset order.
    """
    taken: list[Slice] = []
    taken_bytes = 0
    for part in parts:
        for piece in slices[part.topic_partition]:
            size = piece.size_bytes or (piece.end_offset - piece.start_offset) * _BYTES_PER_OFFSET_ASSUMED
            if taken and taken_bytes + size > bytes_max:
                yield _wave(taken, parts)
                taken, taken_bytes = [], 0
            taken.append(piece)
            taken_bytes += size
    if taken:
        yield _wave(taken, parts)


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
    reached = {}
    for topic_partition, pieces in groupby(taken, key=_partition_of):
        last = list(pieces)[-1]
        is_whole = last.end_offset == ends[topic_partition]
        reached[topic_partition] = ExportedUpTo(last.end_offset, last.version if is_whole else None)
    return Wave(slices=tuple(taken), reached=reached)


def _partition_of(piece: Slice) -> TopicPartition:
    return TopicPartition(piece.topic, piece.partition)


def _end_of(extent: Extent) -> str:
    version = "" if extent.version is None else f" at version {extent.version}"
    return f"ends at offset {extent.end_offset}{version}"


def _up_to(done: ExportedUpTo) -> str:
    version = "" if done.version is None else f", version {done.version}"
    return f"up to offset {done.offset}{version}"
