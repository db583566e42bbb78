"""Splits JSON text into values: JSON Lines, indented values one after another, or the elements of an array."""

import re
from enum import Enum, auto
from typing import Final

import msgspec

from exactlog.core.text.decoding import InputError, check_length
from exactlog.type_preparation import prepared

_TEXT_START: Final = re.compile(rb"[^ \t\n]")
_LARGE_VALUE_LENGTH: Final = 1024 * 1024
_skip: Final = msgspec.json.Decoder(prepared(msgspec.Raw)).decode


class Arrays(Enum):
    """Which top-level arrays stand for their elements."""

    ALL = auto()
    DOCUMENT = auto()  # an array that is the whole input, if it is empty or starts with an object or a line end
    MULTILINE = auto()  # an array that is the whole input, if it does not end on its first line


class _Expect(Enum):
    TOP_LEVEL = auto()
    FIRST_ELEMENT = auto()
    ELEMENT = auto()
    COMMA = auto()
    END_OF_INPUT = auto()


class JsonSplitter:
    """Finds the values in chunks of text from `TextDecoder`, and holds at most one unfinished value in memory."""

    def __init__(self, arrays: Arrays, *, hint: str = "") -> None:
        self._arrays = arrays
        self._hint = hint
        self._expect = _Expect.TOP_LEVEL
        self._is_first = True
        self._unread = bytearray()  # Deleting its start copies nothing.
        self._scanned_length = 0
        self._line = 1

    def feed(self, text: str, *, is_last: bool = False) -> list[tuple[int, bytes]]:
        """Return each completed value with its first line's number. Raises `InputError`.

        The white space between tokens is removed. Numbers and escapes stay as written.
        """
        self._unread += text.encode()
        is_small = self._scanned_length <= _LARGE_VALUE_LENGTH
        values = self._take_object_lines() if is_small and self._expect is _Expect.TOP_LEVEL else []
        # A large unfinished value is scanned again only when it has grown by a fifth. That keeps the total work linear.
        if is_last or is_small or text.endswith("\n") or 5 * len(self._unread) >= 6 * self._scanned_length:
            self._consume(0)
            try:
                while self._unread and self._step(values, is_last=is_last):
                    pass
            except RecursionError:
                raise self._invalid("it is nested too deeply") from None
            self._scanned_length = len(self._unread)
        check_length(len(self._unread), line=self._line)
        if is_last and self._expect not in {_Expect.TOP_LEVEL, _Expect.END_OF_INPUT}:
            raise self._invalid("the input ends before the array's closing bracket")
        return values

    def _take_object_lines(self) -> list[tuple[int, bytes]]:
        """Consume the complete lines with one parse each if all are objects, and otherwise consume nothing."""
        content = bytes(self._unread).rpartition(b"\n")[0]
        lines = content.split(b"\n")
        if content.startswith(b"{") + content.count(b"\n{") < len(lines):
            return []
        try:
            values = list(enumerate([msgspec.json.format(line, indent=-1) for line in lines], self._line))
        except msgspec.DecodeError, RecursionError:
            return []
        self._consume(len(content) + 1)
        self._is_first = False
        return values

    def _consume(self, length: int) -> None:
        """Remove some bytes, and the white space after them."""
        end = found.start() if (found := _TEXT_START.search(self._unread, length)) else len(self._unread)
        self._line += self._unread.count(b"\n", 0, end)
        del self._unread[:end]

    def _step(self, values: list[tuple[int, bytes]], *, is_last: bool) -> bool:
        """Consume one bracket, comma or value. Return False if that needs more input."""
        match self._expect, chr(self._unread[0]):
            case _Expect.END_OF_INPUT, _:
                raise InputError(
                    f"line {self._line} follows a JSON array, so it is unclear whether that array is one value",
                    hint="Use --format json for a record per element, or --format lines for one per line.",
                )
            case _Expect.TOP_LEVEL, "[" if (is_unwrapped := self._is_unwrapped(is_last=is_last)) is not False:
                if is_unwrapped is None:
                    return False
                self._expect = _Expect.FIRST_ELEMENT
            case _Expect.FIRST_ELEMENT | _Expect.COMMA, "]":
                self._expect = _Expect.TOP_LEVEL if self._arrays is Arrays.ALL else _Expect.END_OF_INPUT
            case _Expect.COMMA, ",":
                self._expect = _Expect.ELEMENT
            case _Expect.COMMA, _:
                raise self._invalid("a comma or the array's closing bracket is missing")
            case _:
                return self._take_value(values, is_last=is_last)
        self._consume(1)
        return True

    def _is_unwrapped(self, *, is_last: bool) -> bool | None:
        """Return whether the next array stands for its elements, or None if that takes more input."""
        if self._arrays is Arrays.ALL or not self._is_first:
            return self._arrays is Arrays.ALL
        line, newline, _ = self._unread.partition(b"\n")
        if self._arrays is Arrays.MULTILINE:
            return bool(_scan(line)[1]) if newline or is_last else None
        after = line[1:].lstrip()
        return after[:1] in b"{]" if after or newline or is_last else None

    def _take_value(self, values: list[tuple[int, bytes]], *, is_last: bool) -> bool:
        unread = self._unread
        end, error = _scan(unread)
        if error:
            if not is_last and unread.find(b"\n", end) < 0:  # No token spans lines, so only the last can be cut off.
                return False
            line = self._line + unread.count(b"\n", 0, end)
            if found := unread[end : end + 20].partition(b"\n")[0]:
                error += f" at {found.decode(errors='ignore')!r}"
            if self._expect is not _Expect.TOP_LEVEL and end < len(unread):  # Otherwise its start is the best clue.
                self._line = line
            raise self._invalid(error if line == self._line else f"{error} in line {line}")
        value = unread[:end].rstrip()
        if not is_last and len(value) == len(unread):  # A number may continue.
            return False
        if self._expect is not _Expect.TOP_LEVEL:
            self._expect = _Expect.COMMA
        elif end < len(unread) and b"\n" not in unread[len(value) : end] and not value.startswith(b"{"):
            raise self._invalid("there is more text after the value")  # 2026-01-02 must not become three numbers.
        values.append((self._line, msgspec.json.format(value, indent=-1)))
        self._is_first = False
        self._consume(end)
        return True

    def _invalid(self, reason: str) -> InputError:
        return InputError(f"line {self._line} is not valid JSON: {reason}", hint=self._hint)


def _scan(content: bytearray) -> tuple[int, str]:
    """Return the position of the text after the first value, or else the position and reason of an error.

    msgspec skips the value, because its objects could take 30 times the memory of its text. It reports the value's end
    only in its error about the text that follows.
    """
    try:
        _skip(content)
    except msgspec.DecodeError as error:
        reason, _, position = str(error).removeprefix("JSON is malformed: ").partition(" (byte ")
        if reason == "trailing characters":
            return int(position[:-1]) - 1, ""
        return (int(position[:-1]), reason) if position else (len(content), "the value is unfinished")
    return len(content), ""
