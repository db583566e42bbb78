"""Formats values as plain text for the templates, which escape all of it."""

from contextlib import suppress
from typing import Final, Literal

import msgspec

from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX, format_timestamp
from exactlog.core.model.ids import TimestampMs
from exactlog.core.text.json_depth import is_too_deep
from exactlog.core.text.quantities import format_size
from exactlog.http.limits import JSON_DEPTH_MAX, MIB
from exactlog.http.models import Decoded
from exactlog.type_preparation import prepared

MISSING: Final = "\N{EN DASH}"
_SHOWN_BYTES_MAX: Final = 300
_WHOLE_BYTES_MAX: Final = 4 * MIB
_INDENT_BYTES_MAX: Final = 16 * MIB
# Control characters and bidirectional overrides would let a record hide or reorder the text around it.
_VISIBLE: Final = {
    code: f"\\u{code:04x}"
    for code in (*range(0x20), *range(0x7F, 0xA0), *range(0x202A, 0x202F), *range(0x2066, 0x206A))
    if chr(code) not in "\n\t"
}


class Whole(msgspec.Struct, frozen=True):
    """A key or value for the page of its record. `is_cut` says that it was too large even for that."""

    text: str
    kind: Literal["JSON", "text", "binary"]
    size_bytes: int
    is_cut: bool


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
    return MISSING if value is None else format_size(value)


def duration(value_ms: int | None) -> str:
    """Format milliseconds in their two largest units."""
    if value_ms is None:
        return MISSING
    minutes, seconds = divmod(value_ms // 1000, 60)
    hours, minutes = divmod(minutes, 60)
    if hours >= 48:
        return f"{hours // 24:,} d {hours % 24} h".removesuffix(" 0 h")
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
    stored = value.encode() if isinstance(value, str) else value
    if _is_text(stored):
        start = stored[:_SHOWN_BYTES_MAX]
        text = _visible(start)
    else:
        start = stored[: _SHOWN_BYTES_MAX // 3]
        text = f"0x{start.hex()}"
    return text if len(start) == len(stored) else f"{text}\N{HORIZONTAL ELLIPSIS} ({size(len(stored))})"


def readable(stored: bytes | None, decoded: Decoded | msgspec.UnsetType) -> bytes | None:
    """Return the JSON of a key or value that was decoded, and otherwise its stored bytes."""
    if decoded is msgspec.UNSET or decoded.error:
        return stored
    with suppress(msgspec.DecodeError):  # one string is shown without quotes, as the form takes it
        return msgspec.json.decode(decoded.json, type=prepared(str)).encode()
    return bytes(decoded.json)


def whole(stored: bytes | None) -> Whole | None:
    """Show all of a key or value: as indented JSON, as text, or in hex. Numbers and strings keep their spelling."""
    if stored is None:
        return None
    start, is_cut = stored[:_WHOLE_BYTES_MAX], len(stored) > _WHOLE_BYTES_MAX
    if not _is_text(stored):
        return Whole(start.hex(" ", -4), "binary", len(stored), is_cut)
    if not is_cut and stored.lstrip()[:1] in {b"{", b"["}:
        line_count = sum(map(stored.count, (b",", b"{", b"}", b"[", b"]")))
        if not is_too_deep(stored, min(JSON_DEPTH_MAX, _INDENT_BYTES_MAX // (2 * line_count))):
            with suppress(msgspec.DecodeError, RecursionError):  # it only starts like JSON
                return Whole(_visible(msgspec.json.format(stored, indent=2)), "JSON", len(stored), is_cut=False)
    return Whole(_visible(start), "text", len(stored), is_cut)


def _is_text(stored: bytes) -> bool:
    try:
        stored.decode()
    except UnicodeDecodeError:
        return False
    return True


def _visible(text: bytes) -> str:
    return text.decode(errors="ignore").translate(_VISIBLE)  # a cut may have split a character
