"""Splits JSON text into values: JSON Lines, indented values one after another, or the elements of an array."""

import json
import re
from enum import Enum, auto
from typing import Final

import msgspec

from exactlog.core.text.decoding import InputError, check_length
from exactlog.type_preparation import prepared

_SPACE: Final = re.compile(r"[ \t\n]*")
_NUMBER_TAIL: Final = re.compile(r"[-+.eE0-9]*\Z")
_VALUE_END: Final = re.compile(r"[ \t]*(\n|\Z)")
_DOCUMENT_START: Final = re.compile(r"\[[ \t]*[\n{\]]")
_UNDECIDED_START: Final = re.compile(r"\[[ \t]*\Z")
_ERROR_POSITION: Final = re.compile(r" \(byte ([0-9]+)\)\Z")  # msgspec counts from the start of the value
_LARGE_VALUE_LENGTH: Final = 1024 * 1024
# Only the end of a value is needed. `len` avoids Python's limit on the digits of an integer.
_scan: Final = json.JSONDecoder(parse_int=len, parse_float=len).raw_decode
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
        self._text = ""
        self._unscanned: list[str] = []
        self._unscanned_length = 0
        self._position = 0
        self._line = 1

    def feed(self, text: str, *, is_last: bool = False) -> list[tuple[int, str]]:
        """Return each completed value as written, with its first line's number. Raises `InputError`."""
        self._unscanned.append(text)
        self._unscanned_length += len(text)
        # A large unfinished value is scanned again only when it has grown by a fifth. That keeps the total work linear,
        # and leaves little text after the value's end for `_scan`.
        is_large = len(self._text) > _LARGE_VALUE_LENGTH
        is_due = is_last or text.endswith("\n") or not is_large or 5 * self._unscanned_length >= len(self._text)
        values: list[tuple[int, str]] = []
        if is_due:
            self._text = "".join([self._text, *self._unscanned])
            self._unscanned, self._unscanned_length = [], 0
            while self._skip_space() and self._step(values, is_last=is_last):
                pass
            self._text, self._position = self._text[self._position :], 0
        check_length(len(self._text) + self._unscanned_length, line=self._line)
        if is_last and self._expect not in {_Expect.TOP_LEVEL, _Expect.END_OF_INPUT}:
            raise self._invalid("the input ends before the array's closing bracket")
        return values

    def feed_compact(self, text: str, *, is_last: bool = False) -> list[tuple[int, bytes]]:
        """Do as `feed`, and remove the white space between tokens. Numbers and escapes stay as written."""
        lines, newline, rest = text.rpartition("\n")
        items = self._take_object_lines(lines) if newline else []
        values = self.feed(rest if items else text, is_last=is_last)
        return items + [(line, _compact(value, line)) for line, value in values]

    def _take_object_lines(self, text: str) -> list[tuple[int, bytes]]:
        """Consume lines with one parse each if all are objects, and otherwise consume nothing."""
        if self._expect is not _Expect.TOP_LEVEL or len(self._text) > _LARGE_VALUE_LENGTH:
            return []
        content = (self._text + text).encode()
        lines = content.split(b"\n")
        if content.startswith(b"{") + content.count(b"\n{") < len(lines):
            return []
        try:
            items = list(enumerate([msgspec.json.format(line, indent=-1) for line in lines], self._line))
        except msgspec.DecodeError, RecursionError:
            return []
        self._text = ""
        self._line += len(lines)
        self._is_first = False
        return items

    def _skip_space(self) -> bool:
        space = _SPACE.match(self._text, self._position)
        assert space is not None
        self._advance(space.end())
        return self._position < len(self._text)

    def _advance(self, position: int) -> None:
        self._line += self._text.count("\n", self._position, position)
        self._position = position

    def _step(self, values: list[tuple[int, str]], *, is_last: bool) -> bool:
        """Consume one bracket, comma or value. Return False if that needs more input."""
        match self._expect, self._text[self._position]:
            case _Expect.END_OF_INPUT, _:
                raise InputError(
                    f"line {self._line} follows a JSON array, so it is unclear whether that array is one value",
                    hint="Use --format json for a record per element, or --format lines for one per line.",
                )
            case _Expect.TOP_LEVEL, "[" if not is_last and self._is_undecided():
                return False
            case _Expect.TOP_LEVEL, "[" if self._is_unwrapped():
                self._expect = _Expect.FIRST_ELEMENT
            case _Expect.FIRST_ELEMENT | _Expect.COMMA, "]":
                self._expect = _Expect.TOP_LEVEL if self._arrays is Arrays.ALL else _Expect.END_OF_INPUT
            case _Expect.COMMA, ",":
                self._expect = _Expect.ELEMENT
            case _Expect.COMMA, _:
                raise self._invalid("a comma or the array's closing bracket is missing")
            case _:
                return self._take_value(values, is_last=is_last)
        self._position += 1
        return True

    def _is_undecided(self) -> bool:
        if self._arrays is Arrays.MULTILINE:
            return self._text.find("\n", self._position) < 0
        return _UNDECIDED_START.match(self._text, self._position) is not None

    def _is_unwrapped(self) -> bool:
        if self._arrays is Arrays.MULTILINE and self._is_first:
            try:
                _end_of_value(self._text[self._position :].partition("\n")[0], 0)
            except json.JSONDecodeError, RecursionError:
                return True
        if self._arrays is Arrays.DOCUMENT:
            return self._is_first and _DOCUMENT_START.match(self._text, self._position) is not None
        return self._arrays is Arrays.ALL

    def _take_value(self, values: list[tuple[int, str]], *, is_last: bool) -> bool:
        text, start = self._text, self._position
        try:
            end = _end_of_value(text, start)
        except RecursionError:
            raise self._invalid("it is nested too deeply") from None
        except json.JSONDecodeError as error:
            if not is_last and text.find("\n", error.pos) < 0:  # no token spans lines, so only the last can be cut off
                return False
            line = self._line + text.count("\n", start, error.pos)
            found = text[error.pos : error.pos + 20].partition("\n")[0]
            reason = f"{error.msg.removesuffix(' at').lower()} at {repr(found) if found else 'the end of the line'}"
            raise self._invalid(reason if line == self._line else f"{reason} in line {line}") from None
        if not is_last and _NUMBER_TAIL.match(text, end):
            return False
        if self._expect is not _Expect.TOP_LEVEL:
            self._expect = _Expect.COMMA
        elif text[start] != "{" and not _VALUE_END.match(text, end):  # 2026-01-02 must not become three numbers
            raise self._invalid("there is more text after the value")
        values.append((self._line, text[start:end]))
        self._is_first = False
        self._advance(end)
        return True

    def _invalid(self, reason: str) -> InputError:
        return InputError(f"line {self._line} is not valid JSON: {reason}", hint=self._hint)


def _end_of_value(text: str, start: int) -> int:
    """Return the position after the value at `start`. Raises `json.JSONDecodeError` and `RecursionError`.

    `_scan` builds objects, which can take 30 times the memory of their text. A value that spans many chunks starts its
    text, and msgspec skips that one instead. It reports the value's end only in its error about the text that follows.
    """
    if start or len(text) <= _LARGE_VALUE_LENGTH:
        return int(_scan(text, start)[1])
    content = text.encode()
    try:
        _skip(content)
        end = len(content)
    except msgspec.DecodeError as error:
        reason, position = _reason_and_position(error)
        if position is None:
            raise json.JSONDecodeError("the value is unfinished", text, len(text)) from None
        if reason != "trailing characters":
            raise json.JSONDecodeError(reason, text, _length_before(text, content, position)) from None
        end = position - 1
    while content[end - 1] in b" \t\r\n":
        end -= 1
    return _length_before(text, content, end)


def _length_before(text: str, content: bytes, position: int) -> int:
    """Convert a position in a text's UTF-8 to one in the text."""
    return len(text) - len(content[position:].decode(errors="ignore"))


def _reason_and_position(error: Exception) -> tuple[str, int | None]:
    message = str(error)
    found = _ERROR_POSITION.search(message)
    if found is None:
        return message, None
    return message[: found.start()].removeprefix("JSON is malformed: "), int(found[1])


def _compact(value: str, line: int) -> bytes:
    try:
        return msgspec.json.format(value.encode(), indent=-1)
    except (msgspec.DecodeError, RecursionError) as error:  # such as NaN, which only Python's parser accepts
        reason, start = _reason_and_position(error)
        if start is not None:
            content = value.encode()
            line += content.count(b"\n", 0, start)
            found = content[start:].decode(errors="replace")[:20].partition("\n")[0]
            reason = f"{reason} at {found!r}"
        raise InputError(f"line {line} is not valid JSON: {reason}") from None
