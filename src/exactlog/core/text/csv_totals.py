"""Checks whether a row that is labelled as a total adds up the rows above it.

Few files have such a row in their middle, so rows are kept as text, and only parsed for a check. The notation of the
numbers is not known here, so each column is added up twice: with a decimal point, and with a decimal comma.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from math import sqrt
from typing import Final

NEW_SECTION: Final = "\r"
"""Stands for a header or a total among the rows. `TextDecoder` returns no such character."""
SECTION_LENGTH_MAX: Final = 16 * 1024 * 1024
"""The most bytes that wait for a check. No sum reaches across more."""
_STARTS_MAX: Final = 10
_ROUNDING_SHARE_MAX: Final = 0.05
"""Without this limit, any small count would be within rounding of the sum of a few others."""
_AMOUNT: Final = re.compile(r"(\D{0,9}?)([0-9.,][0-9.,'\s]{0,40})\D{0,9}")

type _Sums = dict[tuple[int, str], float]  # by column and decimal mark


class Totals:
    """The sums of a table's columns since its header, and since each of its last totals."""

    def __init__(self, split: Callable[[str], Iterable[Sequence[str]]]) -> None:
        self._split = split
        self._unread = bytearray(NEW_SECTION.encode())
        self._count = 0
        self._sums: _Sums = defaultdict(float)
        self._units: _Sums = {}  # the value of the finest last digit
        self._starts: list[tuple[int, _Sums]] = []

    def add(self, rows: str) -> None:
        self._unread += rows.encode("utf-8", "replace")
        if len(self._unread) > SECTION_LENGTH_MAX:  # Only the last section stays, unless it is the first.
            self._starts.clear()
            del self._unread[: max(self._unread.rfind(NEW_SECTION.encode()), 0) or None]

    def adds_up(self, total: Sequence[str]) -> bool:
        """Return whether a total adds up, and start a new section below it."""
        _, *sections = self._unread.decode().split(NEW_SECTION)
        self._unread = bytearray(NEW_SECTION.encode())
        for section in filter(None, sections):
            self._starts.append((self._count, dict(self._sums)))
            del self._starts[1:-_STARTS_MAX]
            for cells in self._split(section):
                self._count += 1
                for key, amount, unit in _amounts(cells):
                    self._sums[key] += amount
                    self._units[key] = min(unit, self._units.get(key, unit))
        figures = [figure for figure in _amounts(total) if figure[1]]
        return any(self._fits(figures, self._count - count, sums) for count, sums in self._starts)

    def _fits(self, figures: list[tuple[tuple[int, str], float, float]], count: int, before: _Sums) -> bool:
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
            sign = -1 if re.search(r"^\D*[-\u2212(]|[0-9]-$", cell) else 1  # SAP writes `5-`, but `5,-` is a price.
            for mark in ".,":
                whole, _, fraction = re.sub(f"[^0-9{mark}]", "", found[2]).partition(mark)
                if (whole + fraction).isdigit():
                    yield (column, mark), sign * float(f"{whole}.{fraction}"), 10.0 ** -len(fraction)
