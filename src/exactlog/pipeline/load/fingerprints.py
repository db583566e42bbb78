"""Recognizes a loaded file by its bytes, without parsing it."""

import hashlib
from collections.abc import Iterable
from functools import cached_property
from typing import BinaryIO

from exactlog.pipeline.write.batch_input import fingerprint


class Fingerprints:
    """The hashes of an open file.

    Args:
        options: the text that describes how the file is read.
        earlier_options: the texts of the options with which an earlier load may have read it.

    Attributes:
        data: the hash of the bytes.
        contents: the hash of the options and the bytes, which is all that releases up to 0.4.0 recorded.
    """

    def __init__(self, stream: BinaryIO, options: str, earlier_options: Iterable[str] = ()) -> None:
        self._stream = stream
        self._earlier_options = earlier_options
        self.data, self.contents = self._hashes(["", options])

    def matches(self, contents: str, data: str | None = None) -> bool:
        """Return whether a load with these recorded hashes has read the same bytes."""
        if data is not None:
            return data == self.data
        return contents == self.contents or contents in self._earlier_contents

    @cached_property
    def _earlier_contents(self) -> list[str]:
        return self._hashes(self._earlier_options)

    def _hashes(self, prefixes: Iterable[str]) -> list[str]:
        digests = [hashlib.sha256(prefix.encode()) for prefix in prefixes]
        position = self._stream.tell()  # The rows may already be being read.
        self._stream.seek(0)
        while digests and (chunk := self._stream.read(1 << 20)):
            for digest in digests:
                digest.update(chunk)
        self._stream.seek(position)
        return [str(fingerprint(digest.hexdigest())) for digest in digests]
