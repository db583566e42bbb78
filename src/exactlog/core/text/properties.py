"""Parses a Java properties file, such as Kafka's `server.properties`, as `java.util.Properties` does."""

import re
from typing import Final, NamedTuple

from exactlog.core.text.decoding import InputError, decode_text

_LOGICAL_LINE: Final = re.compile(r"^[ \t\f]*+(?![#!])((?:\\.|[^\\\n])++)", re.MULTILINE | re.DOTALL)
"""A line that is not a comment. If it ends in an odd number of backslashes, it continues on the next."""
_CONTINUATION: Final = re.compile(r"(\\\\)|\\\n[ \t\f]*")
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
    properties, text = {}, decode_text(content) + "\n"
    for line in _LOGICAL_LINE.finditer(text):
        number, entry = text.count("\n", 0, line.start()) + 1, _ENTRY.fullmatch(_CONTINUATION.sub(r"\1", line[1]))
        assert entry is not None
        properties[_unescape(entry[1], number)] = Property(_unescape(entry[2], number), number)
    return properties


def _unescape(text: str, line: int) -> str:
    def character(escape: re.Match[str]) -> str:
        if escape[1] == "u":
            raise InputError(f"line {line} has \\u without four hexadecimal digits", hint="Write a backslash as \\\\.")
        return chr(int(escape[1][1:], 16)) if escape[1][1:] else _CONTROLS.get(escape[1], escape[1])

    # Java writes a character above U+FFFF as two escapes.
    return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")
