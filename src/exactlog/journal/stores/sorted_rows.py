"""One segment of the in-memory store: event rows ordered by sequence number and timestamp."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import SeqRange

_ROWS_AT_A_TIME: Final = 256
"""Keys that a reader copies at a time, so that writers can change the segment during iteration."""

RowKey = tuple[int, int]
"""Sequence number and timestamp, the clustering key of kafka-journal's `journal` table."""


class SortedRows(dict[RowKey, EventRow]):
    """Rows by key. Change it only through `put` and `drop`, which maintain the order."""

    def __init__(self) -> None:
        super().__init__()
        self._order: list[RowKey] = []

    def put(self, row: EventRow) -> None:
        """Insert a row, replacing one with the same key."""
        key = (row.seq_nr, row.timestamp_ms)
        if key not in self:
            if self._order and key < self._order[-1]:
                insort(self._order, key)
            else:
                self._order.append(key)
        self[key] = row

    def drop(self, numbers: SeqRange) -> None:
        """Delete the rows with these sequence numbers."""
        first, end = self._bounds(numbers)
        for key in self._order[first:end]:
            del self[key]
        del self._order[first:end]

    def has_any(self, numbers: SeqRange) -> bool:
        """Return whether any row has one of these sequence numbers."""
        first, end = self._bounds(numbers)
        return first < end

    def within(self, numbers: SeqRange) -> Iterator[EventRow]:
        """Yield the rows with these numbers in ascending order. Concurrent changes may or may not be seen."""
        next_key: RowKey | tuple[int] = (numbers.first,)
        while True:
            start = bisect_left(self._order, next_key)
            keys = self._order[start : start + _ROWS_AT_A_TIME]
            for key in keys:
                if key[0] > numbers.last:
                    return
                if (row := self.get(key)) is not None:
                    yield row
            if not keys:
                return
            next_key = (keys[-1][0], keys[-1][1] + 1)

    def _bounds(self, numbers: SeqRange) -> tuple[int, int]:
        return bisect_left(self._order, (numbers.first,)), bisect_left(self._order, (numbers.last + 1,))
