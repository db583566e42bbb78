"""Assigns slices to tasks. Large slices are split between batches, and small ones of one partition are combined.

A task of a batch read has only one partition. The small partitions of a micro-batch share a task.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import Final

from msgspec.structs import replace

from exactlog.core.model.errors import InvariantError
from exactlog.pipeline.read.source import Slice, Source

SHARED_OFFSETS_MAX: Final = 10_000
SHARED_BYTES_MAX: Final = 4 * 1024 * 1024
"""The limits of a task with several partitions. Reading that much costs about as much as starting a Python task."""


def plan_tasks(
    source: Source,
    pieces: Iterable[Slice],
    *,
    bytes_max: int | None,
    tasks_min: int = 1,
    offsets_max: int | None = None,
) -> list[tuple[Slice, ...]]:
    """Return the slices of each task, in the order of the input.

    Args:
        source: finds the batch boundaries.
        pieces: slices of any partitions. Empty ones are dropped. If a slice has a `first_row`, so do its parts.
        bytes_max: the approximate size of a task. None does not split by size.
        tasks_min: the number of tasks to plan at least, if there are enough offsets.
        offsets_max: the offset limit of a task.
    """
    pieces = [piece for piece in pieces if piece.start_offset < piece.end_offset]
    total = sum(piece.end_offset - piece.start_offset for piece in pieces)
    limits = [offsets_max, max(1, total // tasks_min) if tasks_min > len(pieces) else None]
    limit = min(filter(None, limits), default=None)
    parts: list[Slice] = []
    for piece in pieces:
        cut = [piece] if limit is None else _split_evenly(piece, limit)
        if bytes_max is not None:
            cut = [part for each in cut for part in source.split(each, bytes_max=bytes_max)]
        parts += cut if piece.first_row is None else number_rows(source, cut, first_row=piece.first_row)
    if bytes_max is None or limit is not None:
        return [(part,) for part in parts]
    return list(pack(parts, bytes_max=bytes_max))


def _split_evenly(piece: Slice, offsets_max: int) -> list[Slice]:
    offsets = piece.end_offset - piece.start_offset
    count = -(-offsets // offsets_max)
    cuts = (piece.start_offset + offsets * index // count for index in range(count + 1))
    return [narrow(piece, start_offset=start, end_offset=end) for start, end in pairwise(cuts)]


def pack(pieces: Sequence[Slice], *, bytes_max: int) -> Iterator[tuple[Slice, ...]]:
    """Group consecutive slices of one partition, up to `bytes_max`. A slice of unknown size (0) stays alone."""
    task: list[Slice] = []
    size = 0
    for piece in pieces:
        is_joined = (
            bool(task)
            and (piece.topic, piece.partition) == (task[0].topic, task[0].partition)
            and size > 0
            and 0 < piece.size_bytes <= bytes_max - size
        )
        if task and not is_joined:
            yield tuple(task)
            task, size = [], 0
        task.append(piece)
        size += piece.size_bytes
    if task:
        yield tuple(task)


def share_tasks(
    tasks: Iterable[tuple[Slice, ...]], *, bytes_max: int, offsets_max: int | None
) -> list[tuple[Slice, ...]]:
    """Join small tasks, within the limits of one task. Only neighbors are joined, so the rows keep their order."""
    bytes_max = min(bytes_max, SHARED_BYTES_MAX)
    offsets_max = min(offsets_max or SHARED_OFFSETS_MAX, SHARED_OFFSETS_MAX)
    shared: list[list[Slice]] = []
    bytes_left = offsets_left = 0
    for task in tasks:
        size = sum(piece.size_bytes for piece in task)
        offsets = sum(piece.end_offset - piece.start_offset for piece in task)
        if not shared or size > bytes_left or offsets > offsets_left:
            shared.append([])
            bytes_left, offsets_left = bytes_max, offsets_max
        shared[-1] += task
        bytes_left -= size
        offsets_left -= offsets
    return list(map(tuple, shared))


def require_whole_partitions(tasks: Iterable[tuple[Slice, ...]]) -> None:
    """Raise `InvariantError` if a partition is in several tasks.

    Tasks run concurrently, so the later half of a partition could move a store's pointer past the earlier half. Only
    the plan shows a split before anything is written. A task's first offset does not, because aborted transactions and
    compaction leave gaps too.
    """
    counts = Counter(name for task in tasks for name in {(piece.topic, piece.partition) for piece in task})
    for (topic, partition), count in counts.items():
        if count > 1:
            raise InvariantError(
                f"topic {topic}, partition {partition} was planned for {count} tasks, but its order needs one; "
                "no task of this micro-batch has started"
            )


def number_rows(source: Source, pieces: Sequence[Slice], *, first_row: int) -> list[Slice]:
    """Set `first_row` on consecutive slices of one partition, counting up from `first_row`."""
    numbered: list[Slice] = []
    for piece in pieces:
        if numbered:
            first_row += source.count_rows(numbered[-1])
        numbered.append(replace(piece, first_row=first_row))
    return numbered


def narrow(piece: Slice, *, start_offset: int, end_offset: int) -> Slice:
    """Clip a slice to an offset range, which may leave it empty. This scales its size and clears `first_row`."""
    start = min(max(piece.start_offset, start_offset), piece.end_offset)
    end = max(start, min(piece.end_offset, end_offset))
    fraction = (end - start) / max(1, piece.end_offset - piece.start_offset)
    return replace(
        piece, start_offset=start, end_offset=end, first_row=None, size_bytes=round(piece.size_bytes * fraction)
    )
