"""Table and JSON output. Data goes to standard output, and messages go to standard error."""

import json
import os
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Literal, Self, TextIO

OutputFormat = Literal["table", "json", "jsonl"]
Row = Mapping[str, object]


class OutputClosed(Exception):  # noqa: N818  not an error: the reader has read enough
    """The reader closed standard output, as in `exactlog consume orders | head`."""


def encode_json(value: object) -> str:
    """Encode the value as one line of compact JSON."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def write_line(line: str) -> None:
    """Write one line to standard output.

    Raises:
        OutputClosed: the reader closed the pipe.
    """
    try:
        sys.stdout.write(line + "\n")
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
    """A context manager that streams rows as table lines, JSON lines or one JSON array."""

    def __init__(self, output: OutputFormat, *, heading: str, line_of: Callable[[Row], str]) -> None:
        self._output = output
        self._heading = heading
        self._line_of = line_of
        self._separator = "["

    def __enter__(self) -> Self:
        if self._output == "table":
            write_line(self._heading)
        return self

    def write(self, row: Row) -> None:
        match self._output:
            case "table":
                write_line(self._line_of(row))
            case "jsonl":
                write_line(encode_json(row))
            case "json":
                write_line(self._separator + encode_json(row))
                self._separator = ","

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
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
    widths = [max(map(len, column)) for column in zip(headings, *cells, strict=True)]
    is_right = [
        bool(values) and all(_is_number(line[index]) or line[index] is None for line in values)
        for index in range(len(columns))
    ]
    for line in [headings, *cells]:
        padded = (
            text.rjust(width) if right else text.ljust(width)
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
        case str():
            return "".join(character if character.isprintable() else _escaped(character) for character in value)
        case int() | float():
            return str(value)
        case list() | tuple():
            return ",".join(map(cell, value)) or "-"
        case _:
            return encode_json(value)


def _escaped(character: str) -> str:
    return character.encode("unicode_escape").decode("ascii")


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
