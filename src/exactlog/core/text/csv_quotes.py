r"""Splits CSV lines into cells under one of three quotings, and finds the quotes that have two readings.

Most programs write a quote inside a quoted cell as `""`. Spark writes it as `\"`, and a backslash there as `\\`. Many
tab-separated files have no quoting at all. The same text can be valid in two of these, with different cells.
"""

import csv
import re
from collections.abc import Iterator, Sequence
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from exactlog.core.text.csv_doubts import is_blank
from exactlog.core.text.decoding import ITEM_LENGTH_MAX, InputError

Quoting: TypeAlias = Literal["double", "backslash", "none"]

QUOTING_HINT: Final = (
    'If a quoted cell has its quotes as "", pass --quoting double. If it has them as \\", as Spark writes them, pass '
    "--quoting backslash. If quotes are plain text in this file, pass --quoting none."
)
_ESCAPE: Final = re.compile(r'\\(\\)|\\(")')
# Each pattern starts with its quote and only then looks behind it, because a search for a literal is much faster.
_NEEDLESS_IN_TSV: Final = re.compile(r'"(?<![^\n\t]")[^"\t\n,;]++"(?![^\n\t])')


class Row(Struct, gc=False):
    """The cells of a row, its text in the file, and the numbers of its first line and of the next row's."""

    line: int
    next_line: int
    cells: list[str]
    text: str
    is_below_blank: bool = False

    @property
    def extent(self) -> int:
        """The number of cells up to the last one that is not empty."""
        return next((count for count in range(len(self.cells), 0, -1) if self.cells[count - 1].strip()), 1)

    def is_empty(self, width: int) -> bool:
        """Return whether the row is blank. In a table of one column, `""` is not, because it is a missing value."""
        return is_blank(self.cells) and not (width == len(self.cells) == 1 and self.text.startswith('"'))

    def fits(self, width: int, *, pads: bool = False) -> bool:
        """Pad a short row if that is requested, and return whether the row has this many cells, or more empty ones."""
        self.cells += [""] * (width - len(self.cells)) * pads
        return len(self.cells) >= width and is_blank(self.cells[width:])

    def has_spaces(self, width: int) -> bool:
        """Return whether a space follows each separator."""
        return len(self.cells[:width]) > 1 and all(cell.startswith(" ") for cell in self.cells[1:width])


def lines_of(text: str) -> list[str]:
    """Split text after each newline. `str.splitlines` is faster, but also splits at form feeds and other characters."""
    lines = text.splitlines(keepends=True)
    return lines if len(lines) == text.count("\n", 0, -1) + 1 else re.findall(r".*\n|.+", text)


def split_rows(
    lines: list[str],
    first: int,
    separator: str,
    quoting: Quoting | None,
    *,
    has_spaces: bool = False,
    is_strict: bool = False,
) -> Iterator[Row]:
    """Yield the rows of some lines, of which the first has the number `first`. Raises `csv.Error`."""
    csv.field_size_limit(ITEM_LENGTH_MAX)
    usual, start = lines, 0
    if quoting == "backslash":  # Python's `escapechar` would also drop the backslash of an unquoted `C:\tmp`.
        quoted = re.compile(rf'"(?<![^\n {re.escape(separator)}]")(?:[^"\\]++|\\.)*+"?', re.DOTALL)
        usual = lines_of(quoted.sub(lambda cell: _ESCAPE.sub(r"\1\2\2", cell[0]), "".join(lines)))
    style: Final = csv.QUOTE_NONE if quoting == "none" else csv.QUOTE_MINIMAL
    reader = csv.reader(usual, delimiter=separator, quoting=style, skipinitialspace=has_spaces, strict=is_strict)
    for cells in reader:
        end = reader.line_num
        yield Row(first + start, first + end, cells, lines[start] if end == start + 1 else "".join(lines[start:end]))
        start = end


class QuoteCheck:
    """Raises `InputError` at quotes with two valid readings, until a doubled quote proves the usual one."""

    def __init__(self, separator: str, *, width: int, has_quoted_header: bool) -> None:
        ends = rf"\n{re.escape(separator)}"
        self._separator = separator
        self._width = width
        self._has_quoted_header = has_quoted_header
        self._doubled = re.compile(rf'""(?<!\\"")[^{ends}]')
        self._escaped = re.compile(rf'"(?<![^{ends}]")(?:[^"\\]*+\\[\\"])++[^"\\]*+"(?![^{ends}])')
        self._is_proven = False

    def check_cells(self, text: str, *, line: int) -> None:
        """Check the complete lines from `line` on."""
        if self._is_proven or '"' not in text:
            return
        found = self._escaped.search(text) if "\\" in text else None
        if found is None and self._separator == "\t" and not self._has_quoted_header:
            found = _NEEDLESS_IN_TSV.search(text)  # A program that quotes without need also quotes the header.
        if found is not None:
            self._reject_unless_proven(text, line + text.count("\n", 0, found.start()))

    def check_long_row(self, lines: Sequence[str], text: str, *, line: int) -> None:
        """Check a row of `text` that spans several lines, which two stray quotes may have joined."""
        # A file of free text without quoting cannot be separated by commas, so stray quotes join no such rows.
        if self._is_proven or self._has_quoted_header or self._width == 1 or self._separator == ",":
            return
        if all(each.count(self._separator) == self._width - 1 for each in lines if each != "\n"):
            self._reject_unless_proven(text, line)

    def _reject_unless_proven(self, text: str, line: int) -> None:
        self._is_proven = self._doubled.search(text) is not None
        if not self._is_proven:
            raise InputError(f"the quotes in line {line} can be read in two ways", hint=QUOTING_HINT)
