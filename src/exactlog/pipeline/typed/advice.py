"""Recognizes text that needs a statement from the user, such as a decimal comma, and words the advice."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from exactlog.pipeline.typed.cells import COMMA_NUMBER, GROUPED_NUMBER, POINT_NUMBER
from exactlog.pipeline.typed.value_conventions import ValueFormat

EXAMPLE_LENGTH_MAX: Final = 200

_NULL_MARKERS: Final = frozenset({"na", "n/a", "#n/a", "nan", "null", "none", "nil", "\\n", "-", "--", "?", "."})
_AMOUNT: Final = re.compile(r"-?[$€£¥] ?-?[0-9][0-9.,]*|-?[0-9][0-9.,]*\s?[$€£¥%]")
_ISO_DAY: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}([T ].*)?")
_DAY: Final = re.compile(
    r"([0-9]{1,2}|[0-9]{4})([-./ ])([0-9]{1,2}|[A-Za-z]{3})\2([0-9]{4}|[0-9]{1,2})( [0-9]{1,2}:[0-9]{2}(:[0-9]{2})?)?"
)
_EPOCH_FORMATS: Final = {10: "epoch-seconds", 13: "epoch-millis", 16: "epoch-micros", 19: "epoch-nanos"}
_MONTHS: Final = 12


def advise_columns(columns: Mapping[str, Collection[str]], value_format: ValueFormat) -> Iterator[str]:
    """Yield one line for each column of text that would be numbers or dates after a statement from the user."""
    for name, cells in columns.items():
        texts = sorted({cell.strip() for cell in cells if cell not in value_format.nulls} - {""})
        markers = [text for text in texts if text.lower() in _NULL_MARKERS]
        rest = [text for text in texts if text not in markers]
        advice = _advise_notation(rest, value_format)
        if advice is not None:
            example = max(rest, key=lambda text: "," in text)
            yield f"column {name} has text such as {example!r}; {advice}"
        is_typed = advice or any(_all_match(pattern, rest) for pattern in (POINT_NUMBER, COMMA_NUMBER, _ISO_DAY, _DAY))
        if markers and is_typed:
            yield f"column {name} has the text {markers[0]!r}; {_advise_null(markers[0])}"


def advise_cell(text: str, value_format: ValueFormat, *, is_time: bool) -> str | None:
    """Return the advice for one cell that does not fit its type, or None."""
    text = text.strip()
    if text.lower() in _NULL_MARKERS:
        return _advise_null(text)
    if is_time and text.isdigit() and len(text) in _EPOCH_FORMATS:
        return f"if it counts from 1970, pass --timestamp-format {_EPOCH_FORMATS[len(text)]}"
    return _advise_notation([text], value_format)


def shortened(text: str) -> str:
    """Cut a value to a length that suits a message, and escape the characters that a terminal would act on."""
    cut = text if len(text) <= EXAMPLE_LENGTH_MAX else text[:EXAMPLE_LENGTH_MAX] + "..."
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in cut)


def _advise_null(marker: str) -> str:
    return f"if that means NULL, pass --null '{marker}'"


def _advise_notation(texts: list[str], value_format: ValueFormat) -> str | None:
    if _all_match(POINT_NUMBER, texts) or _all_match(_ISO_DAY, texts):
        return None
    if any("," in text for text in texts) and not value_format.has_comma:
        fits = {
            "--decimal-comma": _all_match(COMMA_NUMBER, texts),
            "--thousands-comma": all(GROUPED_NUMBER.fullmatch(text) or POINT_NUMBER.fullmatch(text) for text in texts),
        }
        if any(fits.values()):
            return f"if that is a number, pass {' or '.join(flag for flag, is_fit in fits.items() if is_fit)}"
    if _all_match(_AMOUNT, texts):
        return "a number with a currency or percent sign is text, so remove the sign to compute with it"
    days = [match for text in texts if (match := _DAY.fullmatch(text))]
    if not days or len(days) < len(texts):
        return None
    flag = "--timestamp-format" if days[0][5] else "--date-format"
    stated = value_format.timestamp_format if days[0][5] else value_format.date_format
    patterns = [f"{flag} '{pattern}'" for pattern in _day_patterns(days) if pattern != stated]
    return f"if that is a date, pass {' or '.join(patterns)}" if patterns and stated is None else None


def _day_patterns(days: list[re.Match[str]]) -> Iterator[str]:
    """Yield each pattern that fits all the dates. There are two if day and month could be either way round."""
    first, mark, second, third, clock, seconds = days[0].groups()
    time = (" HH:mm:ss" if seconds else " HH:mm") if clock else ""
    month, year = "MM" if second.isdigit() else "MMM", "yyyy" if len(third) > 2 else "yy"
    if len(first) > 2:
        yield f"yyyy{mark}{month}{mark}dd{time}"
    elif len(third) > 1:
        if all(not day[3].isdigit() or int(day[3]) <= _MONTHS for day in days):
            yield f"dd{mark}{month}{mark}{year}{time}"
        if second.isdigit() and mark != "." and all(int(day[1]) <= _MONTHS for day in days):
            yield f"MM{mark}dd{mark}{year}{time}"


def _all_match(pattern: re.Pattern[str], texts: Iterable[str]) -> bool:
    matches = [pattern.fullmatch(text) for text in texts]
    return bool(matches) and all(matches)
