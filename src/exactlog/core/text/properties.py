"""Parses a Java properties file, such as Kafka's `server.properties`, as `java.util.Properties` does."""

import re
from collections.abc import Iterator
from typing import Final, NamedTuple

from exactlog.core.text.decoding import InputError, decode_text

_BLANKS: Final = " \t\f"
_ENTRY: Final = re.compile(r"((?:\\.|[^\\=: \t\f])*)[ \t\f]*[=:]?[ \t\f]*(.*)")
_ESCAPE: Final = re.compile(r"\\(u[0-9a-fA-F]{4}|.)")
_CONTROLS: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class Property(NamedTuple):
    """A value, and the number of the line on which its entry begins."""

    value: str
    line: int


def parse_properties(content: bytes) -> dict[str, Property]:
    """Return the entries by name. The last entry of a name wins.

    Raises:
        InputError: the content is not Unicode text, or an escape is malformed.
    """
    properties = {}
    for number, line in _logical_lines(decode_text(content)):
        entry = _ENTRY.fullmatch(line)
        assert entry is not None
        properties[_unescape(entry[1], number)] = Property(_unescape(entry[2], number), number)
    return properties


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the entries. A line that ends in an odd number of backslashes continues on the next."""
    first, parts = 0, list[str]()
    for number, raw in enumerate([*text.split("\n"), ""], start=1):
        line = raw.lstrip(_BLANKS)
        if not parts:
            if not line or line[0] in "#!":
                continue
            first = number
        if (len(line) - len(line.rstrip("\\"))) % 2:
            parts.append(line[:-1])
        else:
            yield first, "".join([*parts, line])
            parts = []


def _unescape(text: str, line: int) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[1] == "u":
            raise InputError(f"line {line} has \\u without four hexadecimal digits", hint="Write a backslash as \\\\.")
        return chr(int(escape[1][1:], 16)) if escape[1][1:] else _CONTROLS.get(escape[1], escape[1])

    # Java writes a character above U+FFFF as two escapes.
    return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
