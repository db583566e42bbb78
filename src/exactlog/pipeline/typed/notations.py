"""Finds what the columns of a file show about its notation, which settles cells such as `1.234` and `01/02/2024`."""

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from enum import Enum, auto
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from exactlog.pipeline.typed.cells import COMMA_NUMBER, GROUPED_NUMBER, POINT_NUMBER
from exactlog.pipeline.typed.text_columns import translated
from exactlog.pipeline.typed.value_conventions import ValueFormat

DAY: Final = re.compile(
    r"([0-9]{1,2}|[0-9]{4})([-./ ])([0-9]{1,2}|[A-Za-z]{3})\2([0-9]{4}|[0-9]{1,2})( [0-9]{1,2}:[0-9]{2}(:[0-9]{2})?)?"
)
_HAS_MARK: Final = re.compile(r"[-.,/]").search
_MONTHS: Final = 12
_SAME_DIGITS: Final = bytes.maketrans(b"012345678", b"999999999")
_FIRST_DIGIT_IS_ZERO: Final = r"^\D*0"
_MAY_BE_MONTH: Final = (r"^\D*(0?\d|1[0-2])\D", r"^\D*\d+\D(0?\d|1[0-2])\D")
"""For the first and the second number of a date."""


class Notation(Enum):
    DECIMAL_COMMA = auto()
    DECIMAL_POINT = auto()
    DAY_FIRST = auto()
    MONTH_FIRST = auto()


_NUMBERS: Final = frozenset({Notation.DECIMAL_COMMA, Notation.DECIMAL_POINT})


def fitting(texts: Collection[str], shown: Collection[Notation] = ()) -> set[Notation]:
    """Return the notations in which all cells of a column can be read. Of two, prefer one that the file has shown."""
    fits = set.intersection(*map(_of_cell, texts)) if texts else set()
    return fits.intersection(shown) or fits


def shown_by(columns: Iterable[Collection[str]]) -> set[Notation]:
    """Return each notation that is the only one to fit some column."""
    marked = (texts for texts in columns if any(map(_HAS_MARK, texts)))  # `555 123 456` may be a telephone number.
    return {notation for fits in map(fitting, marked) if len(fits) == 1 for notation in fits}


def with_proven(stated: ValueFormat, columns: Collection[Sequence[str]], *, separator: str | None) -> ValueFormat:
    """Add the statements that the user has left out, that a file proves, and that none of its columns contradicts."""
    shown = shown_by(columns)
    if not stated.has_comma:
        numbers = [text for texts in columns if fitting(texts) & _NUMBERS for text in texts]
        # By themselves, `1,2` and `101,102` may be lists.
        has_both_marks = any("," in text and "." in text for text in numbers)
        is_spreadsheet = separator == ";" and any("," in text for text in numbers)
        has_codes = any(" " in text and "," not in text for text in numbers)
        if shown & _NUMBERS == {Notation.DECIMAL_COMMA} and (has_both_marks or is_spreadsheet) and not has_codes:
            stated = replace(stated, decimal_comma=True)
        elif shown & _NUMBERS == {Notation.DECIMAL_POINT} and has_both_marks:
            stated = replace(stated, thousands_comma=True)
    if stated.date_format or stated.timestamp_format:
        return stated
    patterns = {each for texts in columns for each in day_patterns(texts, shown) if not each.startswith("yyyy-MM-")}
    times = {each for each in patterns if ":" in each}
    return replace(stated, date_format=_only(patterns - times), timestamp_format=_only(times))


def _only(patterns: set[str]) -> str | None:
    """Return a pattern that has no rival. A year of two digits could also come first, so it proves nothing."""
    return next((each for each in patterns if "yyyy" in each), None) if len(patterns) == 1 else None


def day_patterns(texts: Sequence[str], shown: Collection[Notation]) -> Iterator[str]:
    """Yield each pattern that fits a column of dates. There are two if day and month could be either way round."""
    days = list(filter(None, map(DAY.fullmatch, texts)))
    if not days or len(days) < len(texts):
        return
    fits = fitting(texts, shown)
    first, mark, second, third, clock, seconds = days[0].groups()
    time = (" HH:mm:ss" if seconds else " HH:mm") if clock else ""
    month, year = "MM" if second.isdigit() else "MMM", "yyyy" if len(third) > 2 else "yy"
    if len(first) > 2:
        yield f"yyyy{mark}{month}{mark}dd{time}"
    elif len(third) > 1:
        if Notation.DAY_FIRST in fits or not second.isdigit():
            yield f"dd{mark}{month}{mark}{year}{time}"
        if Notation.MONTH_FIRST in fits:
            yield f"MM{mark}dd{mark}{year}{time}"


def has_ambiguous_points(texts: Collection[str]) -> bool:
    """Return whether the points in a column of numbers could also separate thousands."""
    return any("." in text for text in texts) and fitting(texts) == _NUMBERS


def form_of(text: str) -> object:
    """Return a key that cells share if they fit the same notations, so that a few can stand for a whole column."""
    if DAY.fullmatch(text):
        return text.encode().translate(_SAME_DIGITS), frozenset(_of_cell(text))
    return text.encode().translate(_SAME_DIGITS), text.startswith(("0", "-0"))


def last_of_each_form(cells: pa.StringArray) -> list[str]:
    """Return few cells, in order, among which is the last of each form.

    Every cell differs from one of them only in digits that matter neither to `form_of` nor to the syntax of a number.
    """
    masked = translated(cells, _SAME_DIGITS).dictionary_encode()
    has_days = any(DAY.fullmatch(text.strip()) for text in masked.dictionary.to_numpy(zero_copy_only=False))
    groups = masked.indices.to_numpy()
    for regex in (_FIRST_DIGIT_IS_ZERO, *(_MAY_BE_MONTH if has_days else ())):
        groups = 2 * groups + pc.match_substring_regex(cells, regex).to_numpy(zero_copy_only=False)
    _, from_end = np.unique(groups[::-1], return_index=True)
    return list(cells.take(np.sort(len(cells) - 1 - from_end)).to_numpy(zero_copy_only=False))


def _of_cell(text: str) -> set[Notation]:
    if day := DAY.fullmatch(text):
        first, mark, second, year = day.groups()[:4]
        if len(first) > 2 or len(year) == 1 or not second.isdigit():  # Such a date shows nothing about the others.
            return set()
        fits = {Notation.DAY_FIRST: int(second) <= _MONTHS, Notation.MONTH_FIRST: mark != "." and int(first) <= _MONTHS}
    else:
        fits = {
            Notation.DECIMAL_COMMA: bool(COMMA_NUMBER.fullmatch(text)),
            Notation.DECIMAL_POINT: bool(POINT_NUMBER.fullmatch(text) or GROUPED_NUMBER.fullmatch(text)),
        }
    return {notation for notation, is_fit in fits.items() if is_fit}
