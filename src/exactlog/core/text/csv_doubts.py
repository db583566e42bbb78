"""Distinguishes the rows of a CSV table from the lines around it: totals, notes and units.

These rules are guesses, so they only stop a read. A row is left out only if it matches a pattern of the user's. The
evidence is in the *figure columns*, which hold only numbers and dates: a row has a figure there, and a note does not.
"""

import re
from collections.abc import Collection, Iterable, Sequence
from functools import partial
from typing import Final

FIGURE: Final = re.compile(r" *[-+(]?[$€£]?\.?[0-9][-+0-9.,:/' TZeE]*[%)$€£]? *")
"""A number, a date or a time. Arrow matches it too, so it must be valid in RE2."""
MISSING: Final = re.compile(r"\s*(|[-.?*]+|#?n/?a|nan|null|none|\\n|-?inf)\s*", re.IGNORECASE)
TOTAL: Final = "a total"
NOTE: Final = "a note"
_UNLABELLED: Final = "a total without a known label"

_TOTAL: Final = re.compile(r"\s*((grand |sub)?totals?|(zwischen|gesamt)?summe|gesamt(ergebnis)?):?\s*", re.IGNORECASE)
_STATISTIC: Final = re.compile(r"\s*(sum|average|avg|mean|median|count|min(imum)?|max(imum)?):?\s*", re.IGNORECASE)
"""These words are also names and units, so they label a total only with other evidence."""
_NOTE: Final = re.compile(r"\s*(note|source)s?:", re.IGNORECASE)
KEYWORD: Final = re.compile(f"{_TOTAL.pattern}$|{_NOTE.pattern}", re.IGNORECASE)
_PHRASE: Final = re.compile(r"[^\W\d_]\S?\s+\S")
_AROUND_AMOUNT: Final = " \xa0$€£"
"""A spreadsheet's currency format adds these, as in `$ 1,200.00` or `12,50 €`."""
_DIGIT: Final = re.compile(r"[0-9]")
_LETTER: Final = re.compile(r"[^\W\d_]")
_NEAR_FIGURE: Final = re.compile(r"\s*[^\w\s]*[0-9]\S*\s*")
"""A value such as `12a` or `<0.5`."""
_CODE: Final = re.compile(r"[^\s0-9]*[0-9]\S*")
"""One word with a digit, such as `A17`. A list of ids that are mostly numbers can end with one."""
_QUOTED: Final = re.compile(r'"[^"]*"')
_AMOUNT: Final = re.compile(r"(?<!\w)-?[0-9]+(?:[.,][0-9]+)*(?!\w)")
_escaped: Final = partial(re.compile(r"[\\.^$*+?{}\[\]|()]|^-").sub, r"\\\g<0>")
_PATTERN_TEXT_MAX: Final = 2_000


class FigureColumns:
    """Finds the figure columns among some columns, in the rows so far.

    Attributes:
        watched: the columns that have had no text.
        has_empty_first: whether the first cell of a row has been empty.
    """

    def __init__(self, columns: Iterable[int], rows: Iterable[Sequence[str]] = ()) -> None:
        self.watched = set(columns)
        self.has_empty_first = self.has_rows = False
        self._with_figures: set[int] = set()
        self._with_gaps: set[int] = set()
        for cells in rows:
            self.observe(cells)

    def __contains__(self, column: int) -> bool:
        return column in self.watched and column in self._with_figures

    def repeats(self, cells: Sequence[str]) -> bool:
        """Return whether a row has a figure in each watched column, as an earlier one had. It needs no `observe`."""
        for column in self.watched:
            if column not in self._with_figures or not FIGURE.fullmatch(cells[column]):
                return False
        return True

    def observe(self, cells: Sequence[str]) -> None:
        self.has_empty_first |= not cells[0].strip()
        for column in tuple(self.watched):
            cell = cells[column] if column < len(cells) else ""
            is_figure = FIGURE.fullmatch(cell) is not None
            self.record(column, has_figure=is_figure, has_gap=not is_figure, has_text=not is_figure and _is_text(cell))

    def record(self, column: int, *, has_figure: bool, has_gap: bool, has_text: bool) -> None:
        """Take the summary of a column in several rows."""
        self.has_rows = True
        if has_figure:
            self._with_figures.add(column)
        if has_gap:
            self._with_gaps.add(column)
        if has_text:
            self.watched.discard(column)

    def may_be_row(self, cells: Sequence[str]) -> bool:
        """Return whether a line of the table's width could be one of its rows. All columns must be watched."""
        columns = [column for column in range(len(cells)) if column in self]
        if any(_is_text(cells[column]) and not _NEAR_FIGURE.fullmatch(cells[column]) for column in columns):
            return False
        has_id = 0 in self and bool(cells[0].strip()) and not is_blank(cells[1:])
        return has_id or all(cells[column].strip() for column in columns if column not in self._with_gaps)


def is_blank(cells: Sequence[str]) -> bool:
    return not "".join(cells).strip()


def labelled_doubt(cells: Sequence[str], above: Collection[str]) -> str | None:
    """Recognize the label of a total, or a note that a spreadsheet has padded to the table's width.

    A row of data can have only its first cell too, so such a note must begin with a label, or follow a blank row or
    another note. `above` then has `NOTE`, and below a total it has `TOTAL`.
    """
    if len(cells) > 1 and is_blank(cells[1:]):
        return NOTE if _NOTE.match(cells[0]) or (NOTE in above and _PHRASE.search(cells[0])) else None
    label, *others = list(filter(str.strip, cells)) or [""]
    is_total = _TOTAL.fullmatch(label) or (TOTAL in above and _STATISTIC.fullmatch(label))
    return TOTAL if is_total and any(map(_DIGIT.search, others)) else None


def has_name(cells: Sequence[str], figures: FigureColumns) -> bool:
    """Return whether the label of a total may be a name, because a word follows it, as in `Total,Paris,5`."""
    _, *others = filter(str.strip, cells)
    return not (0 in figures and cells[0].strip()) and any(_LETTER.search(cell) and _is_text(cell) for cell in others)


def closing_doubt(cells: Sequence[str], figures: FigureColumns) -> str | None:
    """Recognize a note or a total by a first cell that is unlike those above. It is one only if no row follows."""
    if is_blank(cells) or not may_close(cells, figures):
        return None
    if not cells[0].strip():
        return _UNLABELLED if figures.has_rows else None
    if 0 not in figures or not _is_text(cells[0]) or (len(cells) == 1 and _CODE.fullmatch(cells[0].strip())):
        return None
    return NOTE if is_blank(cells[1:]) else _UNLABELLED


def may_close(cells: Sequence[str], figures: FigureColumns) -> bool:
    """Return whether a row has lone text, or has only figures and empty cells after a label or an empty cell.

    A total leaves the columns empty that it cannot add up. A row such as `,17` has no such column, and is also how
    `GROUP BY` ends if a key is NULL.
    """
    first, *others = cells
    if figures.has_empty_first and not first.strip():
        return False
    filled = list(filter(str.strip, others))
    if not filled:
        return not FIGURE.fullmatch(first)
    if len(filled) == len(others) or _DIGIT.search(first):
        return False
    return all(FIGURE.fullmatch(cell.strip(_AROUND_AMOUNT)) for cell in filled)


def skip_flag(text: str, separator: str, *, is_like_rows: bool = False) -> str:
    """Return the flag that leaves out a row, with a pattern that also fits other figures.

    The pattern is always quoted for a shell, because a full stop after it would otherwise look like a part of it.

    Args:
        is_like_rows: whether only its figures may tell the row from the data. The pattern then fits no others.
    """
    text = text.removesuffix("\n")
    cells = re.split(f"({_QUOTED.pattern}|{re.escape(separator)})", text[:_PATTERN_TEXT_MAX])
    pattern = "".join(_escaped(cell) if is_like_rows else _varied(cell, separator) for cell in cells)
    pattern = "".join(each if each.isprintable() else ascii(each)[1:-1] for each in pattern)
    pattern += "(?s:.*)" if len(text) > _PATTERN_TEXT_MAX else ""
    return "--skip-matching '" + pattern.replace("'", r"'\''") + "'"


def _varied(cell: str, separator: str) -> str:
    """Return the pattern of a cell with any figures. Between commas, an amount gains quotes when it reaches 1,000."""
    is_quoted = _QUOTED.fullmatch(cell)
    pieces = list(map(_escaped, _AMOUNT.split(cell[1:-1] if is_quoted else cell)))
    bare, quoted = f"-?[0-9{'.,'.replace(separator, '')}]+".join(pieces), f'"{"-?[0-9.,]+".join(pieces)}"'
    if separator == "," and len(pieces) == 2 and "," not in bare:
        return f"({bare}|{quoted})"
    return quoted if is_quoted else bare


def _is_text(cell: str) -> bool:
    return not (FIGURE.fullmatch(cell) or MISSING.fullmatch(cell))
