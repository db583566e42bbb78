"""Admission control: divides the limits of a micro-batch among the partitions in proportion to their backlogs.

Every partition then advances by the same fraction, and so by about the same span of time. With equal quotas, a quiet
partition would run ahead and move the watermark, and Spark would drop the events of a busy one as late.
"""

from collections.abc import Callable, Sequence
from itertools import accumulate, pairwise
from typing import Final

from msgspec.structs import replace

from exactlog.pipeline.read.source import Slice

_GOLDEN_RATIO: Final = 0.6180339887498949
"""The fractional parts of its multiples are spread evenly, however few of them are taken."""


def admit(
    pieces: Sequence[Slice],
    size_of: Callable[[Slice], int],
    *,
    rows_max: int | None = None,
    bytes_max: int | None = None,
    turn: int = 0,
    rounds_like_connector: bool = False,
) -> list[int]:
    """Choose the end offset of each slice for the next micro-batch.

    The row limit is applied to offsets. Markers and aborted records have offsets but are not rows, so a batch may have
    fewer rows. The byte limit is exceeded only by a record that is larger than the limit itself.

    Args:
        pieces: the unread range of each partition. Some may be empty.
        size_of: returns the bytes of a slice. It is called only if there is a byte limit.
        rows_max: the total row limit, or None.
        bytes_max: the total byte limit, or None.
        turn: see `quotas`.
        rounds_like_connector: whether `connector_quotas` divides the row limit.
    """
    counts = [piece.end_offset - piece.start_offset for piece in pieces]
    if rows_max is not None:
        counts = connector_quotas(counts, rows_max) if rounds_like_connector else quotas(counts, rows_max, turn=turn)
    if bytes_max is not None:
        counts = _within_bytes(pieces, counts, size_of, bytes_max=bytes_max, turn=turn)
    return [piece.start_offset + count for piece, count in zip(pieces, counts, strict=True)]


def quotas(backlogs: Sequence[int], limit: int, *, turn: int = 0) -> list[int]:
    """Divide a limit in proportion to the backlogs. The quotas add up to it, or to the backlog if that is smaller.

    The exact quotas are laid end to end, and the boundaries are shifted by a fraction and rounded down. The fraction
    changes with `turn`, which increases by one with each batch. So a partition whose exact quota is a tenth gets one
    offset in about every tenth batch, and neither starves nor runs ahead.
    """
    total = sum(backlogs)
    if total <= limit:
        return list(backlogs)
    shift = int(turn * _GOLDEN_RATIO % 1 * total)
    boundaries = [(reached * limit + shift) // total for reached in accumulate(backlogs, initial=0)]
    return [end - start for start, end in pairwise(boundaries)]


def connector_quotas(backlogs: Sequence[int], limit: int) -> list[int]:
    """Round each quota down, but to at least one, as Spark's Kafka connector does. The sum can exceed the limit.

    Which events count as late depends on where the batches end, so a ported job needs the same ends. That includes the
    error of the floating-point division.
    """
    total = max(1, sum(backlogs))
    return [min(backlog, max(1, int(limit * (backlog / total)))) for backlog in backlogs]


def _within_bytes(
    pieces: Sequence[Slice], backlogs: Sequence[int], size_of: Callable[[Slice], int], *, bytes_max: int, turn: int
) -> list[int]:
    """Search for the largest number of offsets whose quotas fit the byte limit, and return those quotas."""

    def size(offset_count: int) -> int:
        counts = zip(pieces, quotas(backlogs, offset_count, turn=turn), strict=True)
        admitted = (replace(piece, end_offset=piece.start_offset + count) for piece, count in counts if count)
        return sum(map(size_of, admitted))

    accepted = 0
    too_many = sum(backlogs)
    if size(too_many) <= bytes_max:
        return list(backlogs)
    while too_many - accepted > 1:
        middle = (accepted + too_many) // 2
        if size(middle) <= bytes_max:
            accepted = middle
        else:
            too_many = middle
    counts = quotas(backlogs, accepted, turn=turn)
    # A record above the limit never fits. It is admitted when it is due, because its partition would fall behind.
    for index, due in enumerate(quotas(backlogs, too_many, turn=turn)):
        offset = pieces[index].start_offset + counts[index]
        if (
            due > counts[index]
            and size_of(replace(pieces[index], start_offset=offset, end_offset=offset + 1)) > bytes_max
        ):
            counts[index] += 1
            break
    return counts
