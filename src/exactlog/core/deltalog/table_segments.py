"""A table's segments, and the effect of a version that rewrites some of them.

Compaction replaces sealed segments with smaller ones through `remove` and `add` operations that cover the same offsets
in one version. Offsets do not change, so the rest of the table state is unaffected. A rewritten segment is sealed even
if it is the last one, so the next append starts a new segment.

Erasure rewrites segments in the same way, but its result replaces the records in every version, and is no loss for a
reader. Readers must not take that for a compaction, so such a segment has a generation from a range of its own.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from exactlog.core.deltalog.checkpoint_format import SegmentEntry
from exactlog.core.deltalog.commit_format import Operation
from exactlog.core.deltalog.log_path import SegmentFileKind, parse_segment_file_name, print_segment_file_name
from exactlog.core.model.errors import DamageError, InvariantError
from exactlog.core.model.ids import Offset

_REDACTED_GENERATIONS: Final = range(1_000_000_001, 2_000_000_000)


class TableSegment(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A segment as the delta log records it.

    Attributes:
        name: the name of its `.log` file.
        base: its first offset.
        next_offset: its exclusive end offset.
        size: the committed length of the file in bytes.
    """

    name: str
    base: Offset
    next_offset: Offset
    size: int


def is_rewritten(segment_name: str) -> bool:
    """Return whether compaction or erasure produced the segment. Its offsets may then have gaps."""
    parsed = parse_segment_file_name(segment_name)
    return parsed is not None and parsed.generation > 0


def rewritten_names(segments: Iterable[SegmentEntry]) -> frozenset[str]:
    """Return the names of a checkpoint's segments that compaction or erasure produced."""
    return frozenset(entry.name for entry in segments if is_rewritten(entry.name))


def is_compacted(segment_name: str) -> bool:
    """Return whether compaction may have removed records from the segment."""
    parsed = parse_segment_file_name(segment_name)
    return parsed is not None and parsed.generation > 0 and parsed.generation not in _REDACTED_GENERATIONS


def is_redacted(segment_name: str) -> bool:
    """Return whether erasure has rewritten the segment, and compaction never has."""
    return is_rewritten(segment_name) and not is_compacted(segment_name)


def next_generation(segment_name: str, *, keeps_records: bool = False) -> str:
    """Return the name of the segment that replaces this one. Its generation is always higher."""
    parsed = parse_segment_file_name(segment_name)
    if parsed is None:
        raise InvariantError(f"{segment_name!r} is not the name of a segment")
    generation = parsed.generation + 1
    if keeps_records and not parsed.generation:
        generation = _REDACTED_GENERATIONS.start
    elif not keeps_records and generation in _REDACTED_GENERATIONS:
        generation = _REDACTED_GENERATIONS.stop
    return print_segment_file_name(parsed.base, generation=generation)


def last_rewritten(segments: Sequence[TableSegment]) -> TableSegment | None:
    """Return the last segment that compaction produced, if any."""
    return next((segment for segment in reversed(segments) if is_compacted(segment.name)), None)


def find_intact_start(segments: Sequence[TableSegment], log_start_offset: int) -> int:
    """Return the offset from which neither retention nor compaction has touched the log."""
    last = last_rewritten(segments)
    return log_start_offset if last is None else max(log_start_offset, last.next_offset)


def rewrite_segments(segments: Sequence[TableSegment], operations: Sequence[Operation]) -> list[TableSegment]:
    """Return the table's segments after a rewriting version.

    Raises:
        DamageError: the added segments are not a valid replacement for the removed ones.
    """
    by_name = {segment.name: segment for segment in segments}
    for operation in operations:
        if operation.type == "remove":
            removed = by_name.pop(operation.segment, None)
            if removed is None:
                raise DamageError(f"it rewrites {operation.segment}, which is not in the table")
            check_removes_whole_segment(operation, removed)
    added = [_added_by(operation) for operation in operations if operation.type == "add"]
    for segment in added:
        if by_name.setdefault(segment.name, segment) is not segment:
            raise DamageError(f"it adds {segment.name}, which is already in the table")
    rewritten = sorted(by_name.values(), key=_base_of)
    next_offset = segments[0].base
    for segment in rewritten:
        if segment.base != next_offset:
            raise DamageError(f"it leaves a gap or overlap: {segment.name} would follow offset {next_offset - 1}")
        next_offset = segment.next_offset
    if next_offset != segments[-1].next_offset:
        raise DamageError(f"it moves the end of the table from offset {segments[-1].next_offset} to {next_offset}")
    return rewritten


def check_removes_whole_segment(operation: Operation, segment: TableSegment) -> None:
    """Raise `DamageError` unless the operation removes the entire segment."""
    removed_range = operation.offset_start, operation.offset_end + 1, operation.position, operation.size
    if removed_range != (segment.base, segment.next_offset, 0, segment.size):
        raise DamageError(f"it removes only part of {segment.name}")


def _added_by(operation: Operation) -> TableSegment:
    name = parse_segment_file_name(operation.segment)
    if name is None or name.kind is not SegmentFileKind.LOG or not name.generation:
        raise DamageError(f"{operation.segment!r} is not the name of a rewritten segment")
    if operation.position != 0 or name.base != operation.offset_start or operation.offset_end < operation.offset_start:
        raise DamageError(f"a rewritten segment must start at byte 0 and be named after its first offset, {name.base}")
    next_offset = Offset(operation.offset_end + 1)
    return TableSegment(
        name=operation.segment, base=operation.offset_start, next_offset=next_offset, size=operation.size
    )


def _base_of(segment: TableSegment) -> Offset:
    return segment.base
