"""Rows of events by number and timestamp, in order: what a store in memory keeps of a segment."""

from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final

from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import SeqRange

_ROWS_AT_A_TIME: Final = 256
"""That a reader has in hand while others may write."""

RowKey = tuple[int, int]
"""Number and timestamp: what makes a row in kafka-journal's tables."""


class SortedRows(dict[RowKey, EventRow]):
    """Rows by their places. They are written with `put` and taken away with `drop`, which keep them in order."""

    def __init__(self) -> None:
        super().__init__()
        self._order: list[RowKey] = []

    def put(self, row: EventRow) -> None:
        """Keep a row; one of the same place is replaced."""
        key = (row.seq_nr, row.timestamp_ms)
        if key not in self:
            if self._order and key < self._order[-1]:
                insort(self._order, key)
            else:
                self._order.append(key)
        self[key] = row

    def drop(self, numbers: SeqRange) -> None:
        """Take away the rows with these numbers."""
        first, end = self._bounds(numbers)
        for key in self._order[first:end]:
            del self[key]
        del self._order[first:end]

    def has_any(self, numbers: SeqRange) -> bool:
        """Whether there is a row with one of these numbers."""
        first, end = self._bounds(numbers)
        return first < end

    def within(self, numbers: SeqRange) -> Iterator[EventRow]:
        """The rows with these numbers, ascending. What is written or goes meanwhile is seen, or not."""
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
