"""Table and JSON output. Data goes to standard output, and messages go to standard error."""

import io
import json
import os
import re
import sys
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Final, Literal, Self, TextIO

from exactlog.core.model.errors import ExactlogError

OutputFormat = Literal["table", "json", "jsonl"]
Row = Mapping[str, object]

# A terminal acts on these instead of showing them: DEL, the C1 controls, line separators and bidirectional overrides.
# Lone surrogates are included because no encoding can write them.
_UNSAFE_IN_JSON: Final = r"\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_JSON_CONTROLS: Final = re.compile(f"[{_UNSAFE_IN_JSON}]")
_CONTROLS: Final = re.compile(rf"[\x00-\x1f{_UNSAFE_IN_JSON}]")
_CONTROLS_EXCEPT_LAYOUT: Final = re.compile(rf"[\x00-\x08\x0b-\x1f{_UNSAFE_IN_JSON}]")

_MEASURED_LINES: Final = 200
_LIVE_WIDTH_MIN: Final = 12
_WIDTH_MAX: Final = 64  # a longer cell shifts only its own line


class OutputClosed(Exception):  # noqa: N818  not an error: the reader has read enough
    """The reader closed standard output, as in `exactlog consume orders | head`."""


def prepare_streams() -> None:
    """Make the standard streams accept any text. A character that their encoding lacks is written as an escape."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if stream is None:  # the descriptor was closed when the process started
            setattr(sys, name, open(os.devnull, "w", encoding="utf-8"))  # noqa: PTH123, SIM115  open until exit
        elif isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def escape_controls(text: str, *, keeps_lines: bool = False) -> str:
    """Replace control characters with visible escapes. `keeps_lines` exempts newlines and tabs."""
    return (_CONTROLS_EXCEPT_LAYOUT if keeps_lines else _CONTROLS).sub(lambda found: _escaped(found[0]), text)


def encode_json(value: object) -> str:
    """Encode the value as one line of compact JSON without raw control characters.

    The result is ASCII unless the output is UTF-8, so it is valid JSON in every locale.
    """
    is_utf8 = (getattr(sys.stdout, "encoding", None) or "utf-8").lower() in {"utf-8", "utf8"}
    text = json.dumps(value, ensure_ascii=not is_utf8, separators=(",", ":"))
    return _JSON_CONTROLS.sub(lambda found: f"\\u{ord(found[0]):04x}", text)


def write_line(line: str) -> None:
    """Write text and a newline to standard output, with control characters escaped. Raises `OutputClosed`."""
    write_text((line if line.isprintable() else escape_controls(line, keeps_lines=True)) + "\n")


def write_text(text: str) -> None:
    """Write text unchanged, so the caller must have escaped all foreign parts. Raises `OutputClosed`."""
    try:
        sys.stdout.write(text)
    except BrokenPipeError as error:
        raise OutputClosed from error


def write_bytes(content: bytes) -> None:
    """Write bytes unchanged to a standard output that is not a terminal. Raises `OutputClosed`."""
    try:
        sys.stdout.buffer.write(content)
    except BrokenPipeError as error:
        raise OutputClosed from error


def flush_output() -> None:
    """Flush standard output.

    Raises:
        OutputClosed: the reader closed the pipe.
    """
    try:
        sys.stdout.flush()
    except BrokenPipeError as error:
        raise OutputClosed from error


def discard_output() -> None:
    """Redirect standard output to the null device, so that the interpreter's final flush does not fail."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)


def is_terminal(stream: TextIO) -> bool:
    return stream.isatty()


def write_rows(rows: Iterable[Row], *, columns: Sequence[str], output: OutputFormat) -> None:
    """Print rows as a table of `columns`, as one JSON array, or as JSON lines."""
    match output:
        case "jsonl":
            for row in rows:
                write_line(encode_json(row))
        case "json":
            write_line(encode_json(list(rows)))
        case "table":
            for line in table_lines(rows, columns=columns):
                write_line(line)


class RowPrinter:
    """A context manager that streams rows as table lines, JSON lines or one JSON array.

    In a table, a tab ends a column whose width depends on the data. The first lines determine that width, and a longer
    cell increases it for the rest. With `is_live`, each line is printed immediately, so such a column starts wider.
    """

    def __init__(
        self, output: OutputFormat, *, heading: str, line_of: Callable[[Row], str], is_live: bool = False
    ) -> None:
        self._output = output
        self._line_of = line_of
        self._separator = "["
        self._heading = heading.split("\t")
        self._pending = [self._heading] if output == "table" else []
        self._widths = [_LIVE_WIDTH_MIN if is_live else 0] * heading.count("\t")
        self._is_measuring = bool(self._widths) and not is_live

    def __enter__(self) -> Self:
        return self

    def print_pending(self) -> None:
        """Print the table lines that were held back. The heading otherwise waits for the first row."""
        lines = self._pending
        self._pending = []
        self._is_measuring = False
        for cells in lines:
            for index, text in enumerate(cells[:-1]):
                if self._widths[index] < (width := _width(text)) <= _WIDTH_MAX:
                    self._widths[index] = width
        for cells in lines:
            padded = [text + _padding(text, width) for text, width in zip(cells[:-1], self._widths, strict=True)]
            write_line("  ".join([*padded, cells[-1]]))

    def write(self, row: Row) -> None:
        match self._output:
            case "table":
                self._pending.append(self._line_of(row).split("\t"))
                if not self._is_measuring or len(self._pending) > _MEASURED_LINES:
                    self.print_pending()
            case "jsonl":
                write_line(encode_json(row))
            case "json":
                write_line(self._separator + encode_json(row))
                self._separator = ","

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None or self._pending != [self._heading]:
            self.print_pending()
        if self._output == "json" and error is None:
            write_line("[]" if self._separator == "[" else "]")


def write_object(value: Row, *, output: OutputFormat) -> None:
    """Print one object as `name value` lines or as JSON."""
    if output != "table":
        write_line(encode_json(value))
        return
    width = max((len(name) for name in value), default=0)
    for name, member in value.items():
        write_line(f"{name.ljust(width)}  {cell(member)}")


def table_lines(rows: Iterable[Row], *, columns: Sequence[str]) -> Iterable[str]:
    """Yield the heading and rows of an aligned table. Numeric columns are right-aligned."""
    values = [[row.get(column) for column in columns] for row in rows]
    cells = [[cell(value) for value in line] for line in values]
    headings = [column.replace("_", " ").upper() for column in columns]
    widths = [max(map(_width, column)) for column in zip(headings, *cells, strict=True)]
    is_right = [
        bool(values) and all(_is_number(line[index]) or line[index] is None for line in values)
        for index in range(len(columns))
    ]
    for line in [headings, *cells]:
        padded = (
            text.rjust(width) if right else text + _padding(text, width)
            for text, width, right in zip(line, widths, is_right, strict=True)
        )
        yield "  ".join(padded).rstrip()


def cell(value: object) -> str:
    """Format a value for a table cell: on one line, with control characters escaped."""
    match value:
        case None:
            return "-"
        case bool():
            return "yes" if value else "no"
        case str() if value.isprintable():
            return value
        case str():
            return "".join(character if character.isprintable() else _escaped(character) for character in value)
        case int() | float():
            return str(value)
        case list() | tuple():
            return ",".join(map(cell, value)) or "-"
        case _:
            return encode_json(value)


def error_line(error: ExactlogError, *, time: str | None = None) -> str:
    """Format the error as one line of JSON. Keys may be added but are never removed."""
    fault = {
        "code": error.code,
        "message": str(error),
        "retryable": error.retryable,
        "kafka_error": None if error.kafka_error is None else int(error.kafka_error),
        "hint": error.hint,
    }
    if time is not None:
        return encode_json({"time": time, "error": fault})
    return encode_json({"error": fault})


def error_text(error: ExactlogError) -> str:
    """Format the error as text, with the hint on a second line."""
    return "\n  ".join(map(escape_controls, filter(None, (f"exactlog: {error}", error.hint))))


def _width(text: str) -> int:
    """Return the width on a terminal, where East Asian characters and emoji take two cells, and accents none."""
    if text.isascii():
        return len(text)
    spacing = [character for character in text if unicodedata.category(character) != "Mn"]
    return len(spacing) + sum(unicodedata.east_asian_width(character) in {"W", "F"} for character in spacing)


def _padding(text: str, width: int) -> str:
    return " " * (width - _width(text))


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
