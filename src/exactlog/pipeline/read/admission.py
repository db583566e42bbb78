"""Admission control: divides the limits of a micro-batch fairly among the partitions."""

from collections.abc import Sequence
from typing import Protocol

from msgspec.structs import replace

from exactlog.pipeline.read.source import Slice


class Sizes(Protocol):
    """Converts between offset ranges and bytes, as exactly as the source can."""

    def size(self, piece: Slice) -> int:
        """Return the size of a slice in bytes."""

    def end_within(self, piece: Slice, bytes_max: int) -> int:
        """Return the largest end offset that keeps a slice within `bytes_max`, or its start if none does."""

    def first_end(self, piece: Slice) -> int:
        """Return the end of the smallest readable prefix of a non-empty slice."""


def admit(
    pieces: Sequence[Slice], sizes: Sizes, *, rows_max: int | None = None, bytes_max: int | None = None, turn: int = 0
) -> list[int]:
    """Choose the end offset of each slice for the next micro-batch.

    The row limit is applied to offsets. Markers and aborted records have offsets but are not rows, so the limit is
    never exceeded. The byte limit may be exceeded by one record batch of one partition, because a partition whose
    batches are larger than its quota would otherwise never advance.

    Args:
        pieces: the unread range of each partition. Some may be empty.
        sizes: used only if there is a byte limit.
        rows_max: the total row limit, or None.
        bytes_max: the total byte limit, or None.
        turn: see `fair_shares`.
    """
    ends = [piece.end_offset for piece in pieces]
    if rows_max is not None:
        quotas = fair_shares([piece.end_offset - piece.start_offset for piece in pieces], rows_max, turn=turn)
        ends = [piece.start_offset + quota for piece, quota in zip(pieces, quotas, strict=True)]
    if bytes_max is not None:
        cut = [replace(piece, end_offset=end) for piece, end in zip(pieces, ends, strict=True)]
        ends = _within_bytes(cut, sizes, bytes_max, turn=turn)
    return ends


def fair_shares(waiting: Sequence[int], limit: int, *, turn: int = 0) -> list[int]:
    """Divide a limit among partitions by max-min fairness, in whole numbers.

    A partition that needs less than an equal quota leaves the rest to the others. The quotas of the others differ by at
    most one. The result adds up to the limit, or to the total backlog if that is smaller.

    Args:
        waiting: the backlog of each partition, in any unit.
        limit: the total limit.
        turn: the position from which the remainder is handed out, in a circle. It increases by one with each batch, so
            every partition advances even if the limit is below the number of partitions.
    """
    quotas = [0] * len(waiting)
    room = max(0, limit)
    indexes = sorted((index for index, amount in enumerate(waiting) if amount > 0), key=waiting.__getitem__)
    for position, index in enumerate(indexes):
        level, odd = divmod(room, len(indexes) - position)
        if waiting[index] > level:
            left = sorted(indexes[position:])
            for nth, other in enumerate(left):
                quotas[other] = level + ((nth - turn) % len(left) < odd)
            break
        quotas[index] = waiting[index]
        room -= waiting[index]
    return quotas


def _within_bytes(pieces: Sequence[Slice], sizes: Sizes, limit: int, *, turn: int) -> list[int]:
    ends = [piece.start_offset for piece in pieces]
    waiting = [sizes.size(piece) if piece.start_offset < piece.end_offset else 0 for piece in pieces]
    left = limit
    for index, quota in enumerate(fair_shares(waiting, limit, turn=turn)):
        if waiting[index] <= quota:
            ends[index] = pieces[index].end_offset
            left -= waiting[index]
        elif quota:
            ends[index] = sizes.end_within(pieces[index], quota)
            left -= sizes.size(replace(pieces[index], end_offset=ends[index]))
    # A record batch can exceed every quota. The partition whose turn it is gets one batch regardless of its size.
    indexes = [index for index, amount in enumerate(waiting) if amount > 0]
    for nth in range(len(indexes)):
        index = indexes[(nth + turn) % len(indexes)]
        if ends[index] == pieces[index].start_offset:
            end = sizes.first_end(pieces[index])
            size = sizes.size(replace(pieces[index], end_offset=end))
            if size <= left or nth == 0:
                ends[index] = end
                left -= size
    return ends
