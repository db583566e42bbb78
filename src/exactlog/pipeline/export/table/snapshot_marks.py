"""Finds the events with which Debezium marks the first, the middle and the last rows of a snapshot."""

from typing import TYPE_CHECKING, Final, Literal, NamedTuple

if TYPE_CHECKING:
    import pyarrow as pa

type Part = Literal["first", "middle", "last"]

_PARTS: Final[dict[str | None, Part]] = {
    "first": "first",
    "first_in_data_collection": "first",
    "true": "middle",
    "last_in_data_collection": "last",
    "last": "last",
}
"""By `source.snapshot`. An incremental snapshot marks neither of its ends, so it is left out."""


class Position(NamedTuple):
    """A record of a topic. The partition is -1 if its offset cannot be compared, because the log was replaced."""

    partition: int
    offset: int
    time_ms: int

    def is_after(self, other: Position) -> bool:
        """Compare offsets in one partition. Between partitions, the timestamps of the one connector give the order."""
        if self.partition == other.partition >= 0:
            return self.offset > other.offset
        return self.time_ms > other.time_ms


class SnapshotMark(NamedTuple):
    topic: str
    part: Part
    position: Position


def position_at(records: "pa.RecordBatch", index: int) -> Position:
    micros = records["timestamp"][index].value or 0
    return Position(records["partition"][index].as_py(), records["offset"][index].as_py(), micros // 1000)


def marks_in(records: "pa.RecordBatch", snapshots: "pa.Array") -> list[SnapshotMark]:
    """Return the marks of some records, given their `source.snapshot`. Consecutive middle rows share one."""
    if snapshots.null_count == len(snapshots):
        return []
    marks = []
    previous = None
    columns = (records["topic"].to_pylist(), records["partition"].to_pylist(), snapshots.to_pylist())
    for index, current in enumerate(zip(*columns, strict=True)):
        topic, _, text = current
        part = _PARTS.get(text)
        if part is not None and (part != "middle" or current != previous):
            marks.append(SnapshotMark(topic, part, position_at(records, index)))
        previous = current
    return marks
