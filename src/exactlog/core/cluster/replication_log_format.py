"""The replication log: files of entries, each of which is an atomic list of changes to a data directory.

See docs/formats/replication_log_format.md.
"""

import re
import struct
from collections.abc import Iterator, Sequence
from typing import Final, TypeAlias

import crc32c
import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.type_preparation import prepared

FORMAT_VERSION: Final = 1
SALT_BYTES: Final = 8
PRIVATE_NAMES: Final = frozenset({"cluster", "lock"})
"""The names in a data directory that belong to one member, and are never replicated."""

_MAGIC: Final = b"XLRL"
_HEADER: Final = struct.Struct(">4sI8sQQQ")
_RECORD: Final = struct.Struct(">8sQQQI")
_CRC: Final = struct.Struct(">I")
HEADER_BYTES: Final = _HEADER.size + _CRC.size
RECORD_OVERHEAD_BYTES: Final = _RECORD.size + _CRC.size
_NAME: Final = re.compile(r"([0-9]{20})\.entries")


class _Change(Struct, frozen=True, array_like=True, gc=False):
    path: str
    """Relative to the data directory."""


class Create(_Change, frozen=True, tag="create"):
    """Create an empty file, unless it exists."""


class Write(_Change, frozen=True, tag="write"):
    """Write into an existing file."""

    position: int
    content: bytes
    crcs: bytes | None = None
    """Unless it is an append, the CRCs that the changed blocks have afterwards. Older releases omit and ignore it."""


class Truncate(_Change, frozen=True, tag="truncate"):
    """Set the size of an existing file."""

    size: int
    crcs: bytes | None = None
    """As in `Write`."""


class Put(_Change, frozen=True, tag="put"):
    """Create or replace a whole file atomically."""

    content: bytes


class Remove(_Change, frozen=True, tag="remove"):
    """Remove a file, if it exists."""


class MakeDirectory(_Change, frozen=True, tag="mkdir"):
    """Create a directory and its parents, unless they exist."""


class RemoveDirectory(_Change, frozen=True, tag="rmdir"):
    """Remove a directory, if it exists."""


class Rename(_Change, frozen=True, tag="rename"):
    """Rename a file or directory. It must be the only change of its entry."""

    target: str


Change: TypeAlias = Create | Write | Truncate | Put | Remove | MakeDirectory | RemoveDirectory | Rename

_CHANGES: Final = msgspec.msgpack.Decoder(prepared(list[Change]))


class Entry(Struct, frozen=True, array_like=True, gc=False):
    """One entry. `payload` holds its encoded changes."""

    sequence: int
    epoch: int
    payload: bytes


class LogHeader(Struct, frozen=True):
    """The header of a log file.

    Attributes:
        salt: random bytes that start each record, so that user data cannot imitate one.
        previous_epoch: the epoch of the entry before `first_sequence`.
    """

    salt: bytes
    first_sequence: int
    previous_epoch: int
    created_ms: int


class FoundEntry(Struct, frozen=True, gc=False):
    """An entry and where it is stored.

    Attributes:
        write_start: the sequence number of the first entry that was written and synced together with it.
    """

    entry: Entry
    write_start: int
    position: int
    end: int


def encode_changes(changes: Sequence[Change]) -> bytes:
    return msgspec.msgpack.encode(changes)


def decode_changes(payload: bytes) -> list[Change]:
    """Decode the payload of an entry.

    Raises:
        DecodeError: it is malformed, or a path is outside the replicated part of the data directory.
    """
    try:
        changes: list[Change] = _CHANGES.decode(payload)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"an entry is malformed: {error}") from error
    for change in changes:
        check_path(change.path)
        if isinstance(change, Rename):
            check_path(change.target)
            if len(changes) > 1:
                raise DecodeError("an entry is malformed: a rename is not its only change")
    return changes


def check_path(path: str) -> None:
    """Raise `DecodeError` if a path is outside the replicated part of a data directory."""
    parts = path.split("/")
    if parts[0] in PRIVATE_NAMES or "" in parts or "." in parts or ".." in parts or "\0" in path:
        raise DecodeError(f"an entry changes {path!r}, which is not a replicated path")


def print_log_name(first_sequence: int) -> str:
    return f"{first_sequence:020d}.entries"


def parse_log_name(name: str) -> int | None:
    """Return the first sequence number of a log file, or None if the name is not that of one."""
    match = _NAME.fullmatch(name)
    return None if match is None else int(match[1])


def encode_log_header(header: LogHeader) -> bytes:
    fields = _HEADER.pack(
        _MAGIC, FORMAT_VERSION, header.salt, header.first_sequence, header.previous_epoch, header.created_ms
    )
    return fields + _CRC.pack(crc32c.crc32c(fields))


def decode_log_header(content: bytes) -> LogHeader:
    """Decode the header at the start of `content`.

    Raises:
        DamageError: it is corrupt, or has another format version.
    """
    fields = content[: _HEADER.size]
    if len(content) < HEADER_BYTES or content[_HEADER.size : HEADER_BYTES] != _CRC.pack(crc32c.crc32c(fields)):
        raise DamageError("the file header is corrupt")
    magic, version, salt, first_sequence, previous_epoch, created_ms = _HEADER.unpack(fields)
    if (magic, version) != (_MAGIC, FORMAT_VERSION):
        raise DamageError(f"the file has format {version}, but only {FORMAT_VERSION} is supported")
    return LogHeader(salt, first_sequence, previous_epoch, created_ms)


def encode_entry(entry: Entry, *, salt: bytes, write_start: int) -> list[bytes]:
    """Return the parts of an entry's record."""
    fields = _RECORD.pack(salt, entry.sequence, entry.epoch, write_start, len(entry.payload))
    return [fields + _CRC.pack(crc32c.crc32c(entry.payload, crc32c.crc32c(fields))), entry.payload]


def scan_entries(content: bytes, *, salt: bytes, sequence: int, position: int) -> Iterator[FoundEntry]:
    """Yield the consecutive entries that start at `position` with `sequence`, up to the first invalid record.

    Raises:
        DamageError: an invalid record is followed by one from a later write. A crash tears only the last write.
    """
    while (found := _decode_at(content, position, salt)) is not None and found.entry.sequence == sequence:
        yield found
        sequence, position = sequence + 1, found.end
    while (position := content.find(salt, position)) >= 0:
        found = _decode_at(content, position, salt)
        if found is not None and found.write_start > sequence:
            raise DamageError(f"entry {sequence} is corrupt, but entry {found.entry.sequence} is intact")
        position += 1


def _decode_at(content: bytes, position: int, salt: bytes) -> FoundEntry | None:
    start = position + RECORD_OVERHEAD_BYTES
    if start > len(content):
        return None
    found_salt, sequence, epoch, write_start, size = _RECORD.unpack_from(content, position)
    if found_salt != salt or start + size > len(content):
        return None
    payload = content[start : start + size]
    crc = crc32c.crc32c(payload, crc32c.crc32c(content[position : position + _RECORD.size]))
    if _CRC.unpack_from(content, position + _RECORD.size)[0] != crc:
        return None
    return FoundEntry(Entry(sequence, epoch, payload), write_start, position, start + size)
