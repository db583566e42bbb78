"""Divides a mirror's backlog at points in time, so that no commit has a key's newer event without its older ones.

Adding partitions to a topic moves its keys. A plain upsert can still take one partition after another, because each
record holds a whole row. A change event does not: it takes an unsent cell from the key's previous row. If the previous
event were still waiting in another partition, the cell would come from an outdated row, and would stay wrong.

The times are those by which the upsert orders the records of a key: the broker's, or else the records' timestamps.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import groupby
from typing import Final

from exactlog.core.log.commit_spans import UNKNOWN_SPAN
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.plan import estimated_bytes, partition_of
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.planning import narrow
from exactlog.pipeline.read.source import Extent, Slice

_ALL_TIMES_MS: Final = range(2**44)  # up to the year 2527

type _StartsSince = Callable[[Mapping[TopicPartition, Extent], int], Mapping[TopicPartition, int]]
"""Returns the offset at which each partition reaches a time."""


def stages_by_time(
    source: BrokerSource | PathSource, slices: Sequence[Slice], *, bytes_max: int, by_timestamp: bool
) -> Iterator[Sequence[Slice]]:
    """Yield groups of slices that must share a commit, with each topic's oldest first.

    Args:
        slices: the backlog, ordered by offset within each partition.
        by_timestamp: whether the user has chosen the order of the timestamps.
    """

    @cache
    def committed_ms(name: TopicPartition, offset: int) -> int:
        return source.commit_spans(name, [offset])[0].until_ms

    def starts_since(extents: Mapping[TopicPartition, Extent], time_ms: int) -> Mapping[TopicPartition, int]:
        if by_timestamp or committed_ms(partition_of(slices[0]), slices[0].start_offset) == UNKNOWN_SPAN.until_ms:
            return source.starts_since(extents, time_ms)
        return {
            name: bisect_left(range(each.end_offset), time_ms, each.start_offset, key=partial(committed_ms, name))
            for name, each in extents.items()
        }

    for _, of_topic in groupby(sorted(slices, key=partition_of), lambda piece: piece.topic):
        yield from _halve(list(of_topic), _ALL_TIMES_MS, starts_since, bytes_max)


def _halve(
    slices: Sequence[Slice], times_ms: range, starts_since: _StartsSince, bytes_max: int
) -> Iterator[Sequence[Slice]]:
    """Halve the period of some slices, until the records of each part fit into one commit."""
    extents = {name: _extent(list(own)) for name, own in groupby(slices, partition_of)}
    if len(extents) <= 1:
        yield from ([piece] for piece in slices)
    elif sum(map(estimated_bytes, slices)) <= bytes_max:
        yield slices
    elif len(times_ms) == 1:  # Within a millisecond, the higher partition counts as the later one.
        yield from ([piece] for piece in slices)
    else:
        middle = len(times_ms) // 2
        older, newer = _cut(slices, starts_since(extents, times_ms[middle]))
        yield from _halve(older, times_ms[:middle], starts_since, bytes_max)
        yield from _halve(newer, times_ms[middle:], starts_since, bytes_max)


def _cut(slices: Sequence[Slice], offsets: Mapping[TopicPartition, int]) -> tuple[list[Slice], list[Slice]]:
    before, after = [], []
    for piece in slices:
        offset = offsets[partition_of(piece)]
        if piece.start_offset < offset:
            before.append(narrow(piece, start_offset=piece.start_offset, end_offset=offset))
        if offset < piece.end_offset:
            after.append(narrow(piece, start_offset=offset, end_offset=piece.end_offset))
    return before, after


def _extent(slices: Sequence[Slice]) -> Extent:
    return Extent(start_offset=slices[0].start_offset, end_offset=slices[-1].end_offset, version=slices[0].version)
