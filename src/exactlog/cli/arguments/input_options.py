"""The options of the commands that read a user's file."""

import re
import sys
from collections.abc import Callable
from typing import BinaryIO, Final, TypeVar

import click

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.input import InputFormat, InputOptions
from exactlog.core.text.decoding import check_encoding

Function = TypeVar("Function", bound=Callable[..., object])

_ESCAPE: Final = re.compile(rb"\\(x[0-9a-fA-F]{2}|[nrt0\\])")
_ESCAPED: Final = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"0": b"\0", b"\\": b"\\"}
_OPTIONS: Final = (
    click.option("--file", type=click.File("rb"), help="File to read. Default: standard input."),
    click.option("--encoding", metavar="NAME", help="Text encoding, such as windows-1252. Default: UTF-8 or UTF-16."),
    click.option("--separator", metavar="CHARACTER", help="CSV field separator. Default: detected."),
    click.option(
        "--skip-lines", type=click.IntRange(0), metavar="N", help="Lines above the CSV header. Default: detected."
    ),
)


def input_options(command: Function) -> Function:
    """Add `--file`, `--encoding`, `--separator` and `--skip-lines` to a command."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def checked_input(
    input_format: InputFormat, encoding: str | None, separator: str | None, skip_lines: int | None
) -> InputOptions:
    """Validate the options of `input_options`. Raises `InvalidUsageError` or `InputError`."""
    if input_format != "csv" and (separator is not None or skip_lines is not None):
        raise InvalidUsageError("--separator and --skip-lines require --format csv")
    if encoding is not None:
        if input_format == "raw":
            raise InvalidUsageError("--encoding cannot be used with --format raw, which does not decode the input")
        check_encoding(encoding)
    if separator is not None:
        separator = unescape(separator).decode(errors="replace")
        if len(separator) != 1 or separator in '"\r\n':
            raise InvalidUsageError(f"{separator!r} is not a valid --separator", hint=r"Examples: ';', '\t'.")
    return InputOptions(input_format, encoding, separator, skip_lines)


def standard_input() -> BinaryIO:
    """Return standard input. Raises `InvalidUsageError` if the command was started without one."""
    if sys.stdin is None:
        raise InvalidUsageError("standard input is closed", hint="Pipe the input into the command.")
    return sys.stdin.buffer


def argument_bytes(text: str) -> bytes:
    """Encode an argument as UTF-8. Bytes that were not text in the user's locale are kept unchanged."""
    return text.encode(errors="surrogateescape")


def unescape(text: str) -> bytes:
    r"""Encode an argument, and replace the escapes `\n`, `\r`, `\t`, `\0`, `\\` and `\xNN`."""
    return _ESCAPE.sub(lambda found: _ESCAPED.get(found[1]) or bytes([int(found[1][1:], 16)]), argument_bytes(text))
