"""Decodes input bytes to text, and splits text into lines.

The readers of this package do no I/O. The caller feeds them chunks of any size and gets back everything that is
complete, so a line from a slow pipe never waits for the next one.
"""

import codecs
from typing import Final

from exactlog.core.model.errors import ExactlogError

# A larger record cannot be sent. The limit also bounds memory use on input without line ends.
ITEM_LENGTH_MAX: Final = 64 * 1024 * 1024
ENCODING_HINT: Final = "Name the encoding with --encoding, for example --encoding windows-1252."

_MARKS: Final = (  # UTF-32 comes first, because its little-endian mark starts with that of UTF-16
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_MARK_BYTES_MAX: Final = 4
_SAMPLE_BYTES: Final = 4096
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
    except (LookupError, ValueError):
        raise InputError(f"{name!r} is not a known text encoding", hint="Examples: windows-1252, utf-16.") from None


def detect_encoding(head: bytes, encoding: str | None = None) -> str:
    """Return the encoding of input that starts with `head`. A byte order mark overrides the stated `encoding`.

    Raises:
        InputError: `encoding` is unknown, or the input may be UTF-16 but is not certain to be.
    """
    stated = None if encoding is None else check_encoding(encoding)
    for mark, name in _MARKS:
        if head.startswith(mark):
            return name
    if stated not in {None, "utf-16"}:
        return "utf-32-le" if stated == "utf-32" else str(stated)
    sample = head[:_SAMPLE_BYTES]
    for name in ("utf-16-le", "utf-16-be") if 0 in sample else ():
        text = sample.decode(name, "ignore")
        if 2 * sum("\0" < character <= "\xff" for character in text) > max(len(text), 2):
            return name
        if 1 < text.count("\n") == sample.count(b"\n"):
            if stated is not None:
                return name
            raise InputError(
                "line 1 looks like UTF-16 without a byte order mark",
                hint=f"Save the input as UTF-8, or use --encoding {name}.",
            )
    return "utf-8" if stated is None else "utf-16-le"


class TextDecoder:
    r"""Decodes chunks to text in which every line end (LF, CRLF or CR) is `\n`.

    It drops a byte order mark at the start of any line, because concatenated files have one each.
    """

    def __init__(self, encoding: str | None = None, *, hint: str = ENCODING_HINT) -> None:
        self._encoding = encoding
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
            if len(chunk) < _MARK_BYTES_MAX and not is_last and not is_short_line:
                self._head = chunk
                return ""
            self._head = chunk[:_SAMPLE_BYTES]
            self._encoding = detect_encoding(chunk, self._encoding)
            self._decoder = codecs.getincrementaldecoder(self._encoding)()
        try:
            return self._normalize(self._decoder.decode(chunk, is_last))
        except UnicodeDecodeError as error:
            raise self._undecodable(error) from None
        except UnicodeError as error:  # codecs such as idna report no position
            raise InputError(f"the input is not {self._encoding}: {error}", hint=self._hint) from None

    def _normalize(self, text: str) -> str:
        if not text:
            return text
        previous, self._last = self._last, text[-1]
        # The previous character is prepended and removed again, so that a pair split across chunks is recognized.
        text = (previous + text).replace("\r\n", "\n").replace("\r", "\n").replace("\n\ufeff", "\n")[1:]
        self._line += text.count("\n")
        return text

    def _undecodable(self, error: UnicodeDecodeError) -> InputError:
        for signature, kind in _BINARY_FORMATS.items():
            if self._head.startswith(signature):
                return InputError(f"the input is {kind}, not text", hint="Unpack it or export it as text first.")
        name = str(self._encoding)
        self._normalize(error.object[: error.start].decode(name, "ignore"))
        bad = error.object[error.start : error.start + 1]
        message = f"line {self._line} is not valid {name.upper()}: it has the byte 0x{bad.hex()}"
        if name == "utf-8" and (character := bad.decode("cp1252", "ignore")):
            message += f", which is {character!r} in Windows-1252"
        return InputError(message, hint=self._hint)


def decode_text(content: bytes, encoding: str | None = None, *, hint: str = "Save the file as UTF-8.") -> str:
    """Decode a whole file as `TextDecoder` does. Raises `InputError`."""
    return TextDecoder(encoding, hint=hint).feed(content, is_last=True)


class LineSplitter:
    r"""Splits chunks of bytes at `\n`."""

    def __init__(self) -> None:
        self._parts: list[bytes] = []
        self._length = 0
        self._line = 1

    def feed(self, chunk: bytes, *, is_last: bool = False) -> list[tuple[int, bytes]]:
        """Return the completed lines with their numbers. Raises `InputError` if a line is too long."""
        *lines, rest = chunk.split(b"\n")
        if lines:
            lines[0] = b"".join([*self._parts, lines[0]])
            self._parts, self._length = [], 0
        self._parts.append(rest)
        self._length += len(rest)
        check_length(self._length, line=self._line + len(lines))
        if is_last and self._length:
            lines.append(b"".join(self._parts))
        self._line += len(lines)
        return list(enumerate(lines, self._line - len(lines)))


def check_length(length: int, *, line: int) -> None:
    """Raise `InputError` if the unfinished line, value or row that starts at `line` is too long."""
    if length > ITEM_LENGTH_MAX:
        raise InputError(
            f"line {line} starts a record of more than {ITEM_LENGTH_MAX} bytes",
            hint="Check the input for a missing line end, quote or bracket.",
        )
