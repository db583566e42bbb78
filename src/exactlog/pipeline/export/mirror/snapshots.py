"""Decides from a topic's marks whether the table has received a whole snapshot.

Such a snapshot has sent every row of the source. It therefore repairs all that went wrong before its first event, and
a row that is older than that event no longer exists in the source, unless the snapshot had a filter.
"""

import heapq
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from exactlog.pipeline.export.mirror.state import MirrorState
from exactlog.pipeline.export.table.snapshot_marks import Position, SnapshotMark

_ORDER: Final = {"first": 0, "middle": 1, "last": 2}


def add_marks(state: MirrorState, marks: Iterable[SnapshotMark]) -> None:
    """Keep the marks in the order in which they were sent, although each task reads its own partitions."""
    partitions: dict[int, list[SnapshotMark]] = defaultdict(list)
    for mark in sorted({*state.marks, *marks}, key=lambda each: (each.position, _ORDER[each.part])):
        own = partitions[mark.position.partition]
        if not (own and own[-1].part == mark.part == "middle"):
            own.append(mark)
    state.marks = list(heapq.merge(*partitions.values(), key=lambda each: (each.position.time_ms, _ORDER[each.part])))


def assume_open_snapshot(state: MirrorState, topic: str) -> None:
    """Keep a last row from counting as a snapshot of one row, if an earlier release may have exported the others."""
    add_marks(state, [SnapshotMark(topic, "middle", Position(0, -1, 0))])


def apply_whole_snapshot(state: MirrorState) -> None:
    """Apply the newest whole snapshot, if there is one. All partitions must have been exported to their ends."""
    start: Position | None = None
    has_middle = False
    marks = state.marks
    for count, (_, part, position) in enumerate(marks, start=1):
        if part == "first":
            start = position
        elif part == "middle":
            has_middle = True
        else:
            # The only row of a table is marked as its last. Directly after a gap, it may be the end of a longer one.
            if start is None and not has_middle and all(position.is_after(gap) for gap in state.gaps.values()):
                start = position
            if start is not None and not any(gap.is_after(start) for gap in state.gaps.values()):
                _apply(state, start)
                state.marks = marks[count:]
            start = None
            has_middle = False


def _apply(state: MirrorState, start: Position) -> None:
    state.gaps = {}
    state.outdated = {name: each for name, each in state.outdated.items() if each.since.is_after(start)}
    state.snapshot_start = start._replace(partition=-1) if state.has_replaced_log else start
