"""Recognizes text that needs a statement from the user, such as a decimal comma, and words the advice."""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from exactlog.pipeline.typed.cells import COMMA_NUMBER, POINT_NUMBER, CellRules, iso_time
from exactlog.pipeline.typed.notations import DAY, Notation, day_patterns, fitting, shown_by
from exactlog.pipeline.typed.value_conventions import ValueFormat

EXAMPLE_LENGTH_MAX: Final = 200

_NULL_MARKERS: Final = frozenset({"na", "n/a", "#n/a", "nan", "null", "none", "nil", "\\n", "-", "--", "?", "."})
_AMOUNT: Final = re.compile(r"-?[$€£¥] ?-?[0-9][0-9.,]*|-?[0-9][0-9.,]*\s?[$€£¥%]")
_ISO_DAY: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}([T ].*)?")
_DAY_AND_CLOCK: Final = re.compile(
    r"(?P<day>.+?)(?P<gap>,? )[0-9]{1,2}:[0-9]{2}(?P<seconds>:[0-9]{2})?(?P<half>\s[AP]M)?", re.IGNORECASE
)
_EPOCH_FORMATS: Final = {10: "epoch-seconds", 13: "epoch-millis", 16: "epoch-micros", 19: "epoch-nanos"}
_COMMA_FLAGS: Final = {Notation.DECIMAL_COMMA: "--decimal-comma", Notation.DECIMAL_POINT: "--thousands-comma"}


def filled_cells(cells: Iterable[str], value_format: ValueFormat) -> list[str]:
    """Return the distinct cells that are neither blank nor look like a marker for NULL."""
    texts = {cell.strip() for cell in cells if cell not in value_format.nulls}
    return sorted(text for text in texts if text and text.lower() not in _NULL_MARKERS)


def comma_flags(texts: Collection[str], shown: Collection[Notation]) -> str:
    """Name the options with which a column is read as numbers. The result is empty if there are none."""
    fits = fitting(texts, shown)
    return " or ".join(flag for notation, flag in _COMMA_FLAGS.items() if notation in fits)


def advise_columns(
    columns: Mapping[str, Collection[str]], value_format: ValueFormat, shown: Collection[Notation] | None = None
) -> Iterator[str]:
    """Yield one line for each column of text that would be numbers or dates after a statement from the user.

    Args:
        shown: the notations of the whole file. The default is those that these columns show.
    """
    if shown is None:
        shown = shown_by(filled_cells(cells, value_format) for cells in columns.values())
    for name, cells in columns.items():
        rest = filled_cells(cells, value_format)
        markers = sorted({cell.strip() for cell in cells if cell not in value_format.nulls} - {"", *rest})
        advice = _advise_notation(rest, value_format, shown)
        if advice is not None:
            example = max(rest, key=lambda text: "," in text)
            yield f"column {name} has text such as {example!r}; {advice}"
        is_typed = advice or any(_all_match(pattern, rest) for pattern in (POINT_NUMBER, COMMA_NUMBER, _ISO_DAY, DAY))
        if markers and is_typed:
            yield f"column {name} has the text {markers[0]!r}; {_advise_null(markers[0])}"


def advise_proven(stated: ValueFormat, proven: ValueFormat) -> Iterator[str]:
    """Yield a line for each statement that a file has proved, because the next file may be ambiguous."""
    for name in ("decimal_comma", "thousands_comma", "date_format", "timestamp_format"):
        if (value := getattr(proven, name)) != getattr(stated, name):
            option = f"--{name.replace('_', '-')}" + ("" if value is True else f" '{value}'")
            yield f"the notation was inferred; to read files that do not show it in the same way, pass {option}"


def advise_cell(text: str, value_format: ValueFormat, *, is_time: bool) -> str | None:
    """Return the advice for one cell that does not fit its type, or None."""
    text = text.strip()
    if text.lower() in _NULL_MARKERS:
        return _advise_null(text)
    if is_time and text.isdigit() and len(text) in _EPOCH_FORMATS:
        return f"if it counts from 1970, pass --timestamp-format {_EPOCH_FORMATS[len(text)]}"
    if is_time and value_format.timestamp_format is None and (patterns := _time_patterns(text)):
        return "if that is a date, pass " + " or ".join(f"--timestamp-format '{each}'" for each in patterns)
    return _advise_notation([text], value_format, ())


def shortened(text: str) -> str:
    """Cut a value to a length that suits a message, and escape the characters that a terminal would act on."""
    cut = text if len(text) <= EXAMPLE_LENGTH_MAX else text[:EXAMPLE_LENGTH_MAX] + "..."
    return "".join(each if each.isprintable() else each.encode("unicode_escape").decode() for each in cut)


def _time_patterns(text: str) -> list[str]:
    """Return the patterns of a time that is not ISO 8601, including spellings that a load does not infer."""
    parts = _DAY_AND_CLOCK.fullmatch(text)
    if parts is None or iso_time(text) is not None:
        return []
    minutes = "mm:ss" if parts["seconds"] else "mm"
    clock = f"hh:{minutes} a" if parts["half"] else f"HH:{minutes}"
    patterns = [f"{day}{parts['gap']}{clock}" for day in day_patterns([parts["day"]], ()) if ":" not in day]
    return [each for each in patterns if CellRules(ValueFormat(timestamp_format=each)).by_pattern(text)]


def _advise_null(marker: str) -> str:
    return f"if that means NULL, pass --null '{marker}'"


def _advise_notation(texts: list[str], value_format: ValueFormat, shown: Collection[Notation]) -> str | None:
    if _all_match(POINT_NUMBER, texts) or _all_match(_ISO_DAY, texts):
        return None
    if any("," in text for text in texts) and not value_format.has_comma and (flags := comma_flags(texts, shown)):
        return f"if that is a number, pass {flags}"
    if _all_match(_AMOUNT, texts):
        return "a number with a currency or percent sign is text, so remove the sign to compute with it"
    days = [match for text in texts if (match := DAY.fullmatch(text))]
    if not days or len(days) < len(texts):
        return None
    flag = "--timestamp-format" if days[0][5] else "--date-format"
    stated = value_format.timestamp_format if days[0][5] else value_format.date_format
    patterns = [f"{flag} '{pattern}'" for pattern in day_patterns(texts, shown) if pattern != stated]
    return f"if that is a date, pass {' or '.join(patterns)}" if patterns and stated is None else None


def _all_match(pattern: re.Pattern[str], texts: Collection[str]) -> bool:
    return bool(texts) and all(map(pattern.fullmatch, texts))
