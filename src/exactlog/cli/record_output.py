"""Prints records as a table, as JSON, as plain values, or with a format string as in rpk and kcat."""

import base64
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import Row, cell, is_terminal, write_bytes, write_text
from exactlog.cli.formats.records import record_printer
from exactlog.cli.settings import Settings
from exactlog.inputs.options import unescape

Field = Callable[[Row], bytes]

_PLACEHOLDER: Final = re.compile(r"%(.?)(?:\{([a-z][^}]*)\})?", re.DOTALL)
_HINT: Final = (
    "Use %k key, %v value, %t topic, %p partition, %o offset, %d timestamp, %h headers, %K and %V lengths, or %%. "
    "A field can be followed by {hex} or {base64}."
)

template_option = click.option(
    "--format",
    "template",
    metavar="TEMPLATE",
    help=r"Print each record with a format string, such as '%k %v\n'. Fields: %k key, %v value, %t topic, "
    "%p partition, %o offset, %d timestamp, %h headers.",
)


@contextmanager
def record_output(
    settings: Settings, template: str | None, *, topics: set[str], is_live: bool = False
) -> Iterator[Callable[[Row], None]]:
    """Yield a function that prints one record row. A table of several `topics` has a topic column.

    Raises:
        InvalidUsageError: the template is invalid.
    """
    if template is None and not settings.is_raw:
        with record_printer(settings.output_of_records(), topics=topics, is_live=is_live) as printer:
            yield printer.write
        return
    parts = parse_template(r"%v\n" if template is None else template)
    if is_terminal(sys.stdout):
        yield lambda row: write_text("".join(_shown(part, row) for part in parts))
    else:
        yield lambda row: write_bytes(b"".join([part if isinstance(part, bytes) else part(row) for part in parts]))


def parse_template(template: str) -> list[bytes | Field]:
    """Split a format string into its literal text and its fields. Raises `InvalidUsageError`."""
    parts: list[bytes | Field] = []
    position = 0
    for found in _PLACEHOLDER.finditer(template):
        if found[1] not in _FIELDS or found[2] not in {None, *_ENCODINGS}:
            raise InvalidUsageError(f"--format has the unknown field {found[0]!r}", hint=_HINT)
        field = _FIELDS[found[1]]
        parts += [unescape(template[position : found.start()]), _encoded(field, found[2]) if found[2] else field]
        position = found.end()
    if not parts:
        raise InvalidUsageError(f"--format {template!r} has no field", hint=f"For JSON, use -o json. {_HINT}")
    return [*parts, unescape(template[position:])]


def _shown(part: bytes | Field, row: Row) -> str:
    """Escape the control characters of a field. The user's own literal text may have some, such as colours."""
    if isinstance(part, bytes):
        return part.decode(errors="backslashreplace")
    return cell(part(row).decode(errors="backslashreplace"))


def _content(value: object) -> bytes:
    match value:
        case None:
            return b""
        case {"base64": str() as text}:
            return base64.b64decode(text)
        case _:
            return str(value).encode()


def _field(name: str) -> Field:
    return lambda row: _content(row[name])


def _number(name: str) -> Field:
    return lambda row: b"-1" if row[name] is None else _content(row[name])


def _length(name: str) -> Field:
    return lambda row: b"%d" % (-1 if row[name] is None else len(_content(row[name])))


def _headers(row: Row) -> bytes:
    headers = row["headers"]
    assert isinstance(headers, list), "set by record_row"
    return b",".join(_content(name) + b"=" + (b"NULL" if value is None else _content(value)) for name, value in headers)


def _encoded(field: Field, encoding: str) -> Field:
    return lambda row: _ENCODINGS[encoding](field(row))


_ENCODINGS: Final[dict[str, Callable[[bytes], bytes]]] = {
    "hex": lambda content: content.hex().encode(),
    "base64": base64.b64encode,
}
_FIELDS: Final[dict[str, Field]] = {
    "%": lambda _: b"%",
    "t": _field("topic"),
    "p": _number("partition"),
    "o": _number("offset"),
    "k": _field("key"),
    "K": _length("key"),
    "h": _headers,
    # rpk's letter, then kcat's
    **dict.fromkeys("vs", _field("value")),
    **dict.fromkeys("VS", _length("value")),
    **dict.fromkeys("dT", _number("timestamp")),
}
