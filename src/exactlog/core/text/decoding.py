"""Decodes input bytes to text, and splits text into lines.

The readers of this package do no I/O. The caller feeds them chunks of any size and gets back everything that is
complete, so a line from a slow pipe never waits for the next one.
"""

import codecs
import json
import re
from typing import Final

from exactlog.core.model.errors import ExactlogError

# A larger record cannot be sent. The limit also bounds memory use on input without line ends.
ITEM_LENGTH_MAX: Final = 64 * 1024 * 1024
ENCODING_HINT: Final = "Name the encoding with --encoding, such as windows-1252, mac-roman, utf-16-le or utf-8."

_HEAD_BYTES: Final = 4
"""`json.detect_encoding` reads this many."""
_NUL_AT_FIRST_LINE: Final = re.compile(r"[^\n\0]*+\n?\0")
_BINARY_FORMATS: Final = {
    b"\x1f\x8b": "compressed with gzip",
    b"\x28\xb5\x2f\xfd": "compressed with zstd",
    b"PK\x03\x04": "a ZIP archive or an Excel workbook",
    b"\xd0\xcf\x11\xe0": "an Excel workbook",
    b"PAR1\x15": "a Parquet file",
}


class InputError(ExactlogError):
    """The input cannot be read. The message names the cause and the line."""

    code = "usage"


def check_encoding(name: str) -> str:
    """Return Python's name for a text encoding. Raises `InputError` if there is no such encoding."""
    try:
        "a".encode(name)  # unlike the lookup, this rejects codecs such as base64
        return codecs.lookup(name).name
    except LookupError, ValueError:
        raise InputError(f"{name!r} is not a known text encoding", hint="Examples: windows-1252, utf-16.") from None


def _encoding_of(head: bytes, stated: str | None) -> str:
    """Let the user's statement win, unless the input has a byte order mark or the statement lacks the byte order."""
    detected = json.detect_encoding(head)
    is_marked = detected in {"utf-8-sig", "utf-16", "utf-32"}
    return detected if stated is None or is_marked or detected.startswith(f"{stated}-") else stated


class TextDecoder:
    r"""Decodes chunks to text in which every line end (LF, CRLF or CR) is `\n`.

    It drops a byte order mark at the start of any line, because concatenated files have one each.
    """

    def __init__(self, encoding: str | None = None, *, hint: str = ENCODING_HINT) -> None:
        self._stated = None if encoding is None else check_encoding(encoding)
        self._encoding = ""
        self._hint = hint
        self._head = b""
        self._decoder: codecs.IncrementalDecoder | None = None
        self._line = 1
        self._last = "\n"

    def feed(self, chunk: bytes, *, is_last: bool = False) -> str:
        """Return the text that `chunk` completes. Raises `InputError` if the bytes are not valid in the encoding."""
        if self._decoder is None:
            chunk = self._head + chunk
            is_short_line = chunk.endswith((b"\n", b"\r")) and chunk.isascii() and 0 not in chunk
            if len(chunk) < _HEAD_BYTES and not is_last and not is_short_line:
                self._head = chunk
                return ""
            self._head = chunk[: 2 * _HEAD_BYTES]
            self._encoding = _encoding_of(chunk, self._stated)
            self._decoder = codecs.getincrementaldecoder(self._encoding)()
        try:
            text = self._decoder.decode(chunk, is_last)
        except UnicodeDecodeError as error:
            self._normalize(error.object[: error.start].decode(error.encoding, "ignore"))
            raise self._not_text(f"it has the byte 0x{error.object[error.start : error.start + 1].hex()}") from None
        except UnicodeError as error:  # codecs such as idna report no position
            raise self._not_text(str(error)) from None
        # Other encodings can be valid UTF-8 by chance, such as Cyrillic in UTF-16, whose line end then has a NUL.
        if self._stated is None and self._line == 1 and _NUL_AT_FIRST_LINE.match(text):
            raise self._not_text("it has a NUL character")
        return self._normalize(text)

    def _normalize(self, text: str) -> str:
        # The previous character is prepended and removed again, so that a pair split across chunks is recognized.
        text, self._last = self._last + text, text[-1:] or self._last
        text = text.replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n")[1:]
        self._line += text.count("\n")
        return text

    def _not_text(self, reason: str) -> InputError:
        for signature, kind in _BINARY_FORMATS.items():
            if self._head.startswith(signature):
                return InputError(f"the input is {kind}, not text", hint="Unpack it or export it as text first.")
        name = self._encoding.removesuffix("-sig").upper()
        return InputError(f"line {self._line} is not text in {name}: {reason}", hint=self._hint)


def decode_text(content: bytes, encoding: str | None = None, *, hint: str = "Save the file as UTF-8.") -> str:
    """Decode a whole file as `TextDecoder` does. Raises `InputError`."""
    return TextDecoder(encoding, hint=hint).feed(content, is_last=True)


class LineSplitter:
    r"""Splits chunks of bytes at `\n`."""

    def __init__(self) -> None:
        self._unfinished = bytearray()
        self._line = 1

    def feed(self, chunk: bytes, *, is_last: bool = False) -> list[tuple[int, bytes]]:
        """Return the completed lines with their numbers. Raises `InputError` if a line is too long."""
        *lines, rest = chunk.split(b"\n")
        if lines:
            lines[0], self._unfinished = bytes(self._unfinished + lines[0]), bytearray()
        self._unfinished += rest
        check_length(len(self._unfinished), line=self._line + len(lines))
        if is_last and self._unfinished:
            lines.append(bytes(self._unfinished))
        self._line += len(lines)
        return list(enumerate(lines, self._line - len(lines)))


def check_length(length: int, *, line: int) -> None:
    """Raise `InputError` if the unfinished line, value or row that starts at `line` is too long."""
    if length > ITEM_LENGTH_MAX:
        raise InputError(
            f"line {line} starts a record of more than {ITEM_LENGTH_MAX} bytes",
            hint="Check the input for a missing line end, quote or bracket.",
        )
