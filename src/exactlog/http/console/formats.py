"""Formats values as plain text for the templates, which escape all of it."""

from typing import Final

from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX, format_timestamp
from exactlog.core.model.ids import TimestampMs

MISSING: Final = "\N{EN DASH}"
_SHOWN_BYTES_MAX: Final = 2_000
# Control characters and bidirectional overrides would let a record hide or reorder the text around it.
_VISIBLE: Final = {
    code: f"\\u{code:04x}"
    for code in (*range(0x20), *range(0x7F, 0xA0), *range(0x202A, 0x202F), *range(0x2066, 0x206A))
    if chr(code) not in "\n\t"
}


def number(value: float | None) -> str:
    """Format a count with thousands separators."""
    return MISSING if value is None else f"{value:,.0f}"


def short_number(value: float) -> str:
    """Format a rate or an axis label in a few characters."""
    for limit, suffix in ((1e6, "M"), (1e3, "k")):
        if value >= limit * 0.9995:
            return f"{value / limit:.3g}{suffix}"
    return f"{value:.3g}"


def size(value: float | None) -> str:
    """Format a number of bytes in binary units."""
    if value is None:
        return MISSING
    for exponent, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if value >= 2**exponent:
            return f"{value / 2**exponent:.1f} {unit}"
    return f"{value:.0f} B"


def duration(value_ms: int | None) -> str:
    """Format milliseconds in their two largest units."""
    if value_ms is None:
        return MISSING
    minutes, seconds = divmod(value_ms // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours} h {minutes} min".removesuffix(" 0 min")
    return f"{minutes} min {seconds} s".removesuffix(" 0 s") if minutes else f"{seconds} s"


def time(value: int | str | None) -> str:
    """Format milliseconds since 1970, or a delta commit's timestamp, in UTC."""
    if isinstance(value, int):
        value = format_timestamp(TimestampMs(value)) if 0 <= value <= TIMESTAMP_MS_MAX else None
    return MISSING if value is None else value.replace("T", " ").removesuffix("Z")


def content(value: bytes | str) -> str:
    """Show the start of a key, value or header name: as text if it is UTF-8, and otherwise in hex."""
    whole = value.encode() if isinstance(value, str) else value
    start = whole[:_SHOWN_BYTES_MAX]
    try:
        whole.decode()
    except UnicodeDecodeError:
        start = whole[: _SHOWN_BYTES_MAX // 10]
        text = f"0x{start.hex()}"
    else:
        text = start.decode(errors="ignore").translate(_VISIBLE)  # the cut may split a character
    return text if len(start) == len(whole) else f"{text}\N{HORIZONTAL ELLIPSIS} ({size(len(whole))})"
