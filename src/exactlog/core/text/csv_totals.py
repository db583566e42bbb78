"""Checks whether a row that is labelled as a total adds up the rows above it.

Few files have such a row, so rows are kept as text, and only parsed when one arrives. The notation of the numbers is
not known here, so each column is added up twice: with a decimal point, and with a decimal comma.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import sqrt
from typing import Final

SECTION_LENGTH_MAX: Final = 16 * 1024 * 1024
"""The most bytes between two totals. No sum reaches across a longer section."""
_STARTS_MAX: Final = 10
_ROUNDING_SHARE_MAX: Final = 0.05
"""Without this limit, any small count would be within rounding of the sum of a few others."""
_AMOUNT: Final = re.compile(r"(\D{0,9}?)([0-9.,][0-9.,'\s]{0,40})\D{0,9}")

type _Sums = dict[tuple[int, str], float]  # by column and decimal mark


class Totals:
    """The sums of a table's columns since its header, and since each of its last totals."""

    def __init__(self, split: Callable[[str], Iterable[Sequence[str]]]) -> None:
        self._split = split
        self._unread = bytearray()
        self._count = 0
        self._sums: _Sums = defaultdict(float)
        self._units: _Sums = {}  # the value of the finest last digit
        self._starts: list[tuple[int, _Sums]] = [(0, {})]

    def add(self, rows: str) -> None:
        self._unread += rows.encode(errors="replace")

    def limit_memory(self) -> None:
        if len(self._unread) > SECTION_LENGTH_MAX or not self._starts:
            self._starts = []
            self._unread.clear()

    def end_section(self, total: Sequence[str] = ()) -> bool:
        """Start a new section below a total or a repeated header. Return whether that total adds up."""
        for cells in self._split(self._unread.decode()):
            self._count += 1
            for key, amount, unit in _amounts(cells):
                self._sums[key] += amount
                self._units[key] = min(unit, self._units.get(key, unit))
        self._unread.clear()
        starts = [(count, sums) for count, sums in self._starts if count < self._count]
        self._starts = [*starts[:1], *starts[1:][-_STARTS_MAX:], (self._count, dict(self._sums))]
        figures = [figure for figure in _amounts(total) if figure[1]]
        return any(self._adds_up(figures, self._count - count, sums) for count, sums in starts)

    def _adds_up(self, figures: list[tuple[tuple[int, str], float, float]], count: int, before: _Sums) -> bool:
        """Half of the figures are enough, because a total can also have a year or an average."""
        fitting = set()
        for key, amount, unit in figures:
            rounding = unit / 2 + self._units.get(key, 0) * min(count / 2, sqrt(count))  # Errors partly cancel.
            error = abs(self._sums[key] - before.get(key, 0) - amount)
            if error <= min(rounding, abs(amount) * _ROUNDING_SHARE_MAX) + abs(amount) * 1e-9:
                fitting.add(key[0])
        # One row shares a year with its neighbour, so a total of one row must repeat all its figures.
        return bool(fitting) and len(fitting) * min(count, 2) >= len({key[0] for key, _, _ in figures})


def _amounts(cells: Sequence[str]) -> Iterator[tuple[tuple[int, str], float, float]]:
    """Yield each reading of each number: its column and decimal mark, its value, and that of its last digit."""
    for column, cell in enumerate(cells):
        if found := _AMOUNT.fullmatch(cell):
            sign = -1 if "-" in found[1] or "(" in found[1] else 1
            for mark in ".,":
                whole, _, fraction = re.sub(f"[^0-9{mark}]", "", found[2]).partition(mark)
                if (whole + fraction).isdigit():
                    yield (column, mark), sign * float(f"{whole}.{fraction}"), 10.0 ** -len(fraction)
