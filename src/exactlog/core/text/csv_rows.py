"""Reads CSV as spreadsheets save it: with any usual separator, title lines above the header, and empty rows."""

import csv
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from exactlog.core.text.csv_layout import LAYOUT_HINT, CsvLayout, CsvOptions, find_layout, is_blank
from exactlog.core.text.csv_quotes import QUOTING_HINT, QuoteCheck, cell_reader, lines_of
from exactlog.core.text.decoding import InputError, check_length

_TOTAL: Final = re.compile(r"\s*(grand |sub)?totals?:?\s*", re.IGNORECASE)
_NOTE: Final = re.compile(r"\s*(note|source)s?:", re.IGNORECASE)
_KEYWORD: Final = re.compile(f"{_TOTAL.pattern}$|{_NOTE.pattern}", re.IGNORECASE)
_PHRASE: Final = re.compile(r"[^\W\d_]\S?\s+\S")
_DIGIT: Final = re.compile(r"[0-9]")

Offer: TypeAlias = Callable[[str, range, CsvLayout], bool]


class CsvReader:
    """Turns chunks of text from `TextDecoder` into rows. Every cell stays text. It calls `note` about skipped titles.

    A faster parser can pass `offer`, which is called with complete lines in the usual quoting, and their numbers. The
    first may be the header. It returns True if it has read them, which it may do only if each other line is one row
    that `is_ordinary`.

    Attributes:
        layout: None until the header and one row have arrived, or the input has ended.
    """

    def __init__(
        self, options: CsvOptions, *, note: Callable[[str], None] = lambda _: None, offer: Offer = lambda *_: False
    ) -> None:
        self.layout: CsvLayout | None = None
        self._options = options
        self._note = note
        self._offer = offer
        self._quotes: QuoteCheck | None = None
        self._text = ""
        self._footer = ""
        self._line = 1
        self._is_in_quotes = False
        self._is_set_apart = False  # whether the last row was blank or a note

    def feed(self, text: str, *, is_last: bool = False) -> list[tuple[int, dict[str, str]]]:
        """Return each completed row by column name, with its first line's number. Raises `InputError`."""
        if self._options.skip_footer:
            text = self._above_footer(text)
        self._text += text
        rows = []
        self._is_in_quotes &= '"' not in text
        if is_last or ("\n" in text and not self._is_in_quotes):
            end = len(self._text) if is_last else self._text.rfind("\n") + 1
            lines = lines_of(self._text[:end])
            if self.layout is None:
                self._start_table(lines, is_last=is_last)
            if self.layout is not None:
                first, chunk = self._line, "".join(lines)
                if self._quotes is not None:
                    self._quotes.check_cells(chunk, line=first)
                if self._is_usual(chunk, self.layout) and self._offer(
                    chunk, range(first, first + len(lines)), self.layout
                ):
                    self._line += len(lines)
                else:
                    rows = list(self._read(lines, chunk, self.layout, is_last=is_last))
                self._is_in_quotes &= '"' not in self._text[end:]
                self._text = "".join(lines[self._line - first :]) + self._text[end:]
        check_length(len(self._text) + len(self._footer), line=self._line)
        return rows

    def _above_footer(self, text: str) -> str:
        """Hold back the last lines, because any of them may turn out to be the end of the input."""
        text = self._footer + text
        above, *below = text.rstrip("\n").rsplit("\n", self._options.skip_footer)
        end = len(above) + 1 if len(below) == self._options.skip_footer else 0
        self._footer = text[end:]
        return text[:end]

    def _start_table(self, lines: list[str], *, is_last: bool) -> None:
        """Set the layout once enough lines have arrived, and then remove the lines above the table."""
        self.layout = layout = find_layout(lines, self._options, is_last=is_last)
        if layout is None:
            return
        self._line = layout.first_line
        if self._options.skip_lines is None and layout.has_header and not is_blank(lines[: self._line - 1]):
            self._note(f"the header is in line {self._line}; the lines above it are skipped")
        del lines[: self._line - 1]
        if self._options.quoting is None:
            is_quoted = layout.has_header and '"' in lines[0]
            self._quotes = QuoteCheck(layout.separator, width=len(layout.columns), has_quoted_header=is_quoted)

    def _is_usual(self, chunk: str, layout: CsvLayout) -> bool:
        """Return whether a parser that knows no other quoting, units or notes would read the next lines right."""
        special = {"backslash": "\\", "none": '"'}.get(self._options.quoting or "double")
        return (special is None or special not in chunk) and layout.units_end < self._line and not self._is_set_apart

    def _read(
        self, lines: list[str], chunk: str, layout: CsvLayout, *, is_last: bool
    ) -> Iterator[tuple[int, dict[str, str]]]:
        first, header, width, options = self._line, list(layout.header), len(layout.columns), self._options
        reader = cell_reader(lines, layout.separator, options.quoting, has_spaces=layout.has_spaces, is_strict=True)
        # A file of free text without quoting cannot be separated by commas, so stray quotes join no such rows.
        quotes = None if layout.separator == "," else self._quotes
        try:
            for cells in reader:
                line, self._line = self._line, first + reader.line_num
                if quotes is not None and self._line > line + 1:
                    quotes.check_long_row(lines[line - first : self._line - first], chunk, line=line)
                is_header = cells == header and (width > 1 or line == layout.first_line)  # Joined files repeat it.
                was_set_apart, self._is_set_apart = self._is_set_apart, is_blank(cells)
                if is_header or (line == layout.first_line and layout.has_header) or self._is_set_apart:
                    continue
                if len(cells) < width and options.allows_short_rows:
                    cells.extend([""] * (width - len(cells)))
                elif len(cells) < width or not is_blank(cells[width:]):
                    raise _other_width(line, lines[line - first], len(cells), layout)
                is_suspect = was_set_apart or line <= layout.units_end or _KEYWORD.match(cells[0])
                if not is_suspect or self._keeps(line, cells, layout, is_set_apart=was_set_apart):
                    yield line, dict(zip(layout.columns, cells, strict=False))
        except csv.Error as error:
            self._is_in_quotes = "unexpected end" in str(error)
            if is_last or not self._is_in_quotes:
                reason = "a quote is never closed" if self._is_in_quotes else str(error)
                hint = f"Check that the file is complete. {QUOTING_HINT}"
                raise InputError(f"line {self._line} is not valid CSV: {reason}", hint=hint) from None

    def _keeps(self, line: int, cells: Sequence[str], layout: CsvLayout, *, is_set_apart: bool) -> bool:
        """Return whether a row is data. Raises `InputError` if that is in doubt, and no option decides."""
        if line <= layout.units_end:
            doubt = "units or a second header"
        elif _is_note(cells, is_set_apart=is_set_apart):
            doubt, self._is_set_apart = "a note", True
        elif _TOTAL.fullmatch(cells[0]) and _has_figure(cells):
            doubt = "a total"
        else:
            return True
        if self._options.doubtful_rows is None:
            raise InputError(
                f"line {line} looks like {doubt}",
                hint="To leave out such rows, pass --doubtful-rows skip. If they are data, pass --doubtful-rows keep.",
            )
        return self._options.doubtful_rows == "keep"


def is_ordinary(cells: tuple[str, ...], layout: CsvLayout) -> bool:
    """Return whether `CsvReader` certainly returns a row of the header's width."""
    return not (cells == layout.header or is_blank(cells) or _KEYWORD.match(cells[0]))


def _is_note(cells: Sequence[str], *, is_set_apart: bool) -> bool:
    """Return whether a row is text outside the table, which a spreadsheet pads to the table's width.

    A row of data can have only its first cell too, so a note must follow a blank row or begin with a label.
    """
    is_text = _NOTE.match(cells[0]) or (is_set_apart and _PHRASE.search(cells[0]))
    return bool(is_text) and len(cells) > 1 and is_blank(cells[1:])


def _has_figure(cells: Sequence[str]) -> bool:
    return any(map(_DIGIT.search, cells))


def _other_width(line: int, text: str, count: int, layout: CsvLayout) -> InputError:
    width = len(layout.columns)
    hints = ["Quote a field that contains the separator, and check that the file is complete."]
    if '\\"' in text:
        hints.append(QUOTING_HINT)
    if layout.width_hint is not None:
        hints.append(layout.width_hint)
    if count < width:
        hints.append(
            f"If the table has ended, pass --skip-footer with the number of lines from line {line} on. If its rows "
            "omit their empty last cells, pass --allow-short-rows."
        )
    names = f"the header in line {layout.first_line}" if layout.has_header else "--columns"
    return InputError(
        f"line {line} has {count} field(s), but {names} has {width}, separated by {layout.separator!r}",
        hint=" ".join(hints if layout.width_hint else [*hints, LAYOUT_HINT]),
    )
