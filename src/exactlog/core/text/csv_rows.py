"""Reads CSV as spreadsheets save it: with any usual separator, title lines above the header, and empty rows."""

import csv
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from exactlog.core.text.csv_doubts import (
    FORCE_SKIP,
    KEYWORD,
    Doubt,
    FigureColumns,
    closing_doubt,
    has_keyword,
    is_blank,
    labelled_doubt,
)
from exactlog.core.text.csv_layout import LAYOUT_HINT, CsvLayout, CsvOptions, find_layout
from exactlog.core.text.csv_quotes import QUOTING_HINT, QuoteCheck, cell_reader, lines_of
from exactlog.core.text.decoding import InputError, check_length

LEFT_OUT_LINES_MAX: Final = 20
"""The number of left-out lines that are named for each file."""
_CLOSING_ROWS_MAX: Final = 100
_SHOWN_LENGTH_MAX: Final = 60

_Rows: TypeAlias = Iterator[tuple[int, dict[str, str]]]
Offer: TypeAlias = Callable[[str, range, CsvLayout], bool]


class CsvReader:
    """Turns chunks of text from `TextDecoder` into rows. Every cell stays text. It calls `note` about skipped lines.

    A faster parser can pass `offer`, which is called with complete lines in the usual quoting, and their numbers. The
    first may be the header. It returns True if it has read them, which it may do only if each other line is one row
    that `is_ordinary`, and if the last is not one that `may_close` while `figures` watches the first column. It must
    record the rows there.

    Attributes:
        layout: None until the header and one row have arrived, or the input has ended.
        figures: watches the first column, and all columns if there is a footer to check.
        left_out: the first lines that an option has left out, of `left_out_count`.

    Args:
        name: the file's name, whose extension can decide between separators.
    """

    def __init__(
        self,
        options: CsvOptions,
        *,
        name: str = "",
        note: Callable[[str], None] = lambda _: None,
        offer: Offer = lambda *_: False,
    ) -> None:
        self.layout: CsvLayout | None = None
        self.figures = FigureColumns(())
        self.left_out: list[int] = []
        self.left_out_count = 0
        self._options = options
        self._prefers_tabs = name.lower().endswith(".tsv")
        self._closing: list[tuple[int, list[str], Doubt]] = []  # rows that are notes unless another row follows
        self._note = note
        self._offer = offer
        self._quotes: QuoteCheck | None = None
        self._text = ""
        self._footer = ""
        self._line = 1
        self._is_in_quotes = False
        self._is_set_apart = False  # whether the last row was blank or a note
        self._is_below_total = False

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
        if is_last:
            rows += self._finish()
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
        self.layout = layout = find_layout(lines, self._options, is_last=is_last, prefers_tabs=self._prefers_tabs)
        if layout is None:
            return
        self._line = layout.first_line
        if self._options.skip_lines is None and layout.has_header and not is_blank(lines[: self._line - 1]):
            self._note(f"the header is in line {self._line}; the lines above it are skipped")
        for line, text in enumerate(lines[: self._options.skip_lines or 0], start=1):
            self._leave_out(line, text, flag="--skip-lines")
        del lines[: self._line - 1]
        self.figures = FigureColumns(range(len(layout.columns) if self._options.skip_footer else 1))
        if self._options.quoting is None:
            is_quoted = layout.has_header and '"' in lines[0]
            self._quotes = QuoteCheck(layout.separator, width=len(layout.columns), has_quoted_header=is_quoted)

    def _is_usual(self, chunk: str, layout: CsvLayout) -> bool:
        """Return whether a parser that knows no other quoting, units or notes would read the next lines right."""
        special = {"backslash": "\\", "none": '"'}.get(self._options.quoting or "double")
        is_below_odd_row = self._is_set_apart or self._is_below_total or bool(self._closing)
        is_in_doubt = is_below_odd_row or max(layout.units, default=0) >= self._line
        return (special is None or special not in chunk) and not is_in_doubt

    def _read(self, lines: list[str], chunk: str, layout: CsvLayout, *, is_last: bool) -> _Rows:
        first, header, width, options = self._line, list(layout.header), len(layout.columns), self._options
        reader = cell_reader(lines, layout.separator, options.quoting, has_spaces=layout.has_spaces, is_strict=True)
        # A file of free text without quoting cannot be separated by commas, so stray quotes join no such rows.
        quotes = None if layout.separator == "," else self._quotes
        figures, watched = self.figures, self.figures.watched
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
                is_odd = (watched and not figures.repeats(cells)) or (
                    0 not in watched and (KEYWORD.match(cells[0]) or not cells[0].strip())
                )
                if is_odd or was_set_apart or self._is_below_total or self._closing or line in layout.units:
                    yield from self._take_odd(line, cells, layout, is_set_apart=was_set_apart)
                else:
                    yield line, dict(zip(layout.columns, cells, strict=False))
        except csv.Error as error:
            self._is_in_quotes = "unexpected end" in str(error)
            if is_last or not self._is_in_quotes:
                reason = "a quote is never closed" if self._is_in_quotes else str(error)
                hint = f"Check that the file is complete. {QUOTING_HINT}"
                raise InputError(f"line {self._line} is not valid CSV: {reason}", hint=hint) from None

    def _take_odd(self, line: int, cells: list[str], layout: CsvLayout, *, is_set_apart: bool) -> _Rows:
        """Yield a row that may not be data, unless it is left out or must wait for the next one."""
        doubt = layout.units.get(line) or labelled_doubt(
            cells, self.figures, is_set_apart=is_set_apart, is_below_total=self._is_below_total
        )
        self._is_below_total = doubt is not None and doubt.kind == "a total"
        if doubt is not None and not doubt.must_close:
            self._is_set_apart = doubt.kind == "a note"
            if not self._keeps(line, cells, doubt, layout):
                return
        elif (doubt := doubt or closing_doubt(cells, self.figures)) and len(self._closing) < _CLOSING_ROWS_MAX:
            self._closing.append((line, cells, doubt))
            return
        earlier, self._closing = self._closing, []
        for number, row, _ in (*earlier, (line, cells, None)):
            self.figures.observe(row)
            yield number, dict(zip(layout.columns, row, strict=False))

    def _keeps(self, line: int, cells: Sequence[str], doubt: Doubt, layout: CsvLayout) -> bool:
        """Return whether a doubtful row is data. Raises `InputError` if no option decides."""
        choice = self._options.doubtful_rows
        if choice is None or (choice == "skip" and not doubt.is_clear):
            skip = "--doubtful-rows skip" if doubt.is_clear else FORCE_SKIP
            # `keep` also keeps the doubtful rows that the user has not been shown yet.
            footer = ", and --skip-footer for any totals or notes below the table" if line in layout.units else ""
            raise InputError(
                f"line {line} looks like {doubt.kind}{'' if doubt.is_clear else ', but may be data'}: "
                f"{_shown(layout.separator.join(cells))}",
                hint=f"To leave out such rows, pass {skip}. If they are data, pass --doubtful-rows keep{footer}.",
            )
        if choice != "keep":
            self._leave_out(line, layout.separator.join(cells), flag="--doubtful-rows")
        return choice == "keep"

    def _finish(self) -> _Rows:
        """Decide on the lines at the end of the input."""
        if (layout := self.layout) is not None:
            for line, cells, doubt in self._closing:
                if self._keeps(line, cells, doubt, layout):
                    yield line, dict(zip(layout.columns, cells, strict=False))
        lines = lines_of(self._footer)
        first = self._line + self._text.count("\n")
        if self._options.doubtful_rows != "force-skip" and (index := self._find_row(lines)) is not None:
            raise InputError(
                f"--skip-footer would lose line {first + index}, which may be a row: {_shown(lines[index])}",
                hint="If this file has fewer lines below its table, lower that flag or leave it out. If the line is "
                f"not data, pass {FORCE_SKIP}.",
            )
        for line, text in enumerate(lines, start=first):
            self._leave_out(line, text, flag="--skip-footer")
        if self.left_out_count > len(self.left_out):
            self._note(f"{self.left_out_count - len(self.left_out)} more line(s) were left out")

    def _find_row(self, footer: list[str]) -> int | None:
        """Return the index of the footer's first line that may be a row."""
        layout, is_set_apart = self.layout, self._is_set_apart
        if layout is None:  # The footer is the whole file, so all but a header or a single remark may be rows.
            filled = [index for index, text in enumerate(footer) if text.strip()]
            return next(iter(filled[0 if self._options.columns else 1 :]), None)
        width, index, is_below_total = len(layout.columns), 0, self._is_below_total
        reader = cell_reader(footer, layout.separator, self._options.quoting, has_spaces=layout.has_spaces)
        for cells in reader:
            if self._options.allows_short_rows:
                cells.extend([""] * (width - len(cells)))
            if len(cells) >= width and is_blank(cells[width:]) and not is_blank(cells) and cells != list(layout.header):
                # An empty cell after a lone one lets a table of one column have notes too.
                doubt = labelled_doubt(
                    [*cells, ""], self.figures, is_set_apart=is_set_apart, is_below_total=is_below_total
                )
                if not (doubt and doubt.is_clear) and self.figures.may_be_row(cells[:width]):
                    return index
                is_below_total = doubt is not None and doubt.kind == "a total"
            is_set_apart, index = True, reader.line_num
        return None

    def _leave_out(self, line: int, text: str, *, flag: str) -> None:
        self.left_out_count += bool(text.strip())
        if text.strip() and len(self.left_out) < LEFT_OUT_LINES_MAX:
            self.left_out.append(line)
            self._note(f"{flag} left out line {line}: {_shown(text)}")


def is_ordinary(cells: tuple[str, ...], layout: CsvLayout, figures: FigureColumns) -> bool:
    """Return whether `CsvReader` certainly returns a row of the header's width."""
    is_first_gap = not (figures.has_empty_first or cells[0].strip())
    return not (cells == layout.header or is_first_gap or is_blank(cells) or has_keyword(cells))


def _shown(text: str) -> str:
    return repr(text.strip()[:_SHOWN_LENGTH_MAX])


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
