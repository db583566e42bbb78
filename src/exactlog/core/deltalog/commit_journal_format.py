"""The file format of the commit journal, which makes group commits durable before partition files are synced.

    file header, 32 bytes, big-endian
    0   4  magic "exlj"
    4   2  format version: 1
    6   2  0
    8   8  file number, as in the file name
    16  8  sequence of the first record
    24  4  salt: a number that clients cannot know
    28  4  CRC-32C of the preceding 28 bytes

    then records, each aligned to 32 bytes
    0   4  payload size
    4   4  CRC-32C of the salt (4 bytes), the sequence (8 bytes) and the payload
    8   8  sequence: consecutive, also across files
    16  4  size of the descriptor
    20     descriptor: a `JournaledRound` as a MessagePack array
           content: the segment bytes and commit files that the descriptor lists, in order
           zero padding to a multiple of 32

One record holds one group commit ("round") for all of its partitions, so the group commit is atomic. The bytes after
the last complete record are preallocated zeros or a write torn by a crash. The salt prevents client data from being
mistaken for a record. See docs/formats/commit_journal_format.md.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import crc32c
import msgspec

from exactlog.core.codec.wire_types import Buffer
from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.restore_advice import RESTORE_WHOLE_BACKUP
from exactlog.type_preparation import prepared

JOURNAL_DIRECTORY: Final = "journal"
HEADER_BYTES: Final = 32
ALIGNMENT: Final = 32
_BLOCK_BYTES: Final = 128 * ALIGNMENT

_MAGIC: Final = b"exlj"
_FORMAT_VERSION: Final = 1
_HEADER: Final = struct.Struct(">4sHHqqI")
_SEED: Final = struct.Struct(">Iq")
_CRC: Final = struct.Struct(">I")
_RECORD: Final = struct.Struct(">IIq")
_HEAD_SIZE: Final = struct.Struct(">I")
_SUFFIX: Final = ".journal"
_NUMBER_DIGITS: Final = 20
_NUMBER_MAX: Final = 2**63 - 1


ReadBytes = Callable[[int, int], memoryview]
"""Reads from the file, given `(size, position)`."""


class FileHeader(msgspec.Struct, frozen=True):
    """The header of a commit journal file.

    Attributes:
        number: the file number, as in the file name.
        first_sequence: the sequence of the first record.
        salt: 32 bits that are mixed into each record's checksum.
    """

    number: int
    first_sequence: int
    salt: int


class JournaledBytes(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A byte range that a group commit wrote to one segment.

    Attributes:
        segment: the segment's file name.
        position: the start of the range in the segment.
        size: the length of the range.
        is_new: whether the range starts a new segment.
        crc: the range's CRC-32C if it is already durable in the segment and is not stored in the commit journal. None
            if the bytes are in the record's content.
    """

    segment: str
    position: int
    size: int
    is_new: bool
    crc: int | None = None

    @property
    def stored_size(self) -> int:
        """The number of bytes that the range occupies in the record's content."""
        return self.size if self.crc is None else 0


class JournaledCommit(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A delta commit whose encoded file is in the record's content."""

    version: int
    size: int


class JournaledPartition(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One partition's part of a group commit. Its content holds the segment bytes, then the commit files.

    Attributes:
        directory: the name of the partition's directory.
        topic_id: distinguishes the topic from a later one with the same name.
        timed: the offsets of the records and the time of the group commit. Releases up to 0.2.0 ignore it.
    """

    directory: str
    topic_id: str
    bytes: tuple[JournaledBytes, ...]
    commits: tuple[JournaledCommit, ...]
    timed: TimedRange | None = None


class JournaledRound(msgspec.Struct, frozen=True, array_like=True):
    """The descriptor of one group commit."""

    partitions: tuple[JournaledPartition, ...]


class FoundRound(msgspec.Struct, frozen=True):
    """A record read from a commit journal file, with its byte range, descriptor and content."""

    sequence: int
    position: int
    end: int
    round: JournaledRound
    content: memoryview

    def parts(self) -> Iterator[tuple[JournaledPartition, memoryview]]:
        """Yield each partition with its slice of the content."""
        start = 0
        for partition in self.round.partitions:
            size = sum(piece.stored_size for piece in partition.bytes) + sum(each.size for each in partition.commits)
            yield partition, self.content[start : start + size]
            start += size


_JOINED_BYTES_MAX: Final = 256 * 1024  # up to here, a copy is cheaper than a checksum call for each part
_encode_head = msgspec.msgpack.Encoder().encode
_decode_head = msgspec.msgpack.Decoder(prepared(JournaledRound)).decode


def print_journal_name(number: int) -> str:
    """Format the name of a commit journal file."""
    return f"{number:0{_NUMBER_DIGITS}d}{_SUFFIX}"


def parse_journal_name(name: str) -> int | None:
    """Return the number in a commit journal file name, or None for any other name."""
    digits = name.removesuffix(_SUFFIX)
    if not (len(digits) == _NUMBER_DIGITS and digits.isascii() and digits.isdecimal()):
        return None
    number = int(digits)
    return number if 0 < number <= _NUMBER_MAX and print_journal_name(number) == name else None


def encode_file_header(header: FileHeader) -> bytes:
    encoded = _HEADER.pack(_MAGIC, _FORMAT_VERSION, 0, header.number, header.first_sequence, header.salt)
    return encoded + _CRC.pack(crc32c.crc32c(encoded))


def decode_file_header(content: Buffer, *, number: int) -> FileHeader:
    """Decode a file header.

    Raises:
        DecodeError: the header is invalid or has a different file number.
    """
    if len(content) < HEADER_BYTES:
        raise DecodeError(f"the header needs {HEADER_BYTES} bytes, but the file has {len(content)}")
    magic, version, _, found, first_sequence, salt = _HEADER.unpack_from(content)
    if magic != _MAGIC or _CRC.unpack_from(content, _HEADER.size)[0] != crc32c.crc32c(content[: _HEADER.size]):
        raise DecodeError("it does not start with a valid commit journal header")
    if version != _FORMAT_VERSION:
        raise DecodeError(f"it has format version {version}, but this release reads only version {_FORMAT_VERSION}")
    if found != number:
        raise DecodeError(f"its header has file number {found}")
    return FileHeader(found, first_sequence, salt)


def encode_round(sequence: int, journaled: JournaledRound, content: Sequence[Buffer], *, salt: int) -> list[Buffer]:
    """Encode a record as parts whose total length is aligned.

    Args:
        content: the segment bytes and commit files that `journaled` lists, in order.
        salt: the salt in the file's header.
    """
    head = _encode_head(journaled)
    head = _HEAD_SIZE.pack(len(head)) + head
    size = len(head) + sum(map(len, content))
    if size <= _JOINED_BYTES_MAX:
        content = [b"".join(content)]
    crc = crc32c.crc32c(head, _seed(salt, sequence))
    for part in content:
        crc = crc32c.crc32c(part, crc)
    padding = -(_RECORD.size + size) % ALIGNMENT
    return [_RECORD.pack(size, crc, sequence) + head, *content, bytes(padding)]


def scan_rounds(read: ReadBytes, size_bytes: int, header: FileHeader) -> Iterator[FoundRound]:
    """Yield a file's records in order, up to the last complete one, reading one at a time.

    Args:
        read: reads from the file. The returned bytes must not change later.
        size_bytes: the file size.
        header: the file's decoded header.

    Raises:
        DamageError: a valid record follows an invalid one, which a crash cannot cause.
    """
    position, sequence = HEADER_BYTES, header.first_sequence
    while (found := _find_round(read, size_bytes, position, sequence, header.salt)) is not None:
        yield found
        position, sequence = found.end, sequence + 1
    for candidate in _candidate_positions(read, position + ALIGNMENT, size_bytes - _RECORD.size + 1):
        later: int = _RECORD.unpack(read(_RECORD.size, candidate))[2]
        # Each record takes at least `ALIGNMENT` bytes, which bounds the sequence of a record at this position.
        is_possible = sequence < later <= sequence + (candidate - position) // ALIGNMENT
        if is_possible and _find_round(read, size_bytes, candidate, later, header.salt) is not None:
            raise DamageError(
                f"record {sequence} at byte {position} is corrupt, but record {later} at byte {candidate} is intact",
                hint=f"acknowledged writes are missing; {RESTORE_WHOLE_BACKUP}",
                needs_backup=True,
            )


def _candidate_positions(read: ReadBytes, start: int, end: int) -> Iterator[int]:
    """Yield the aligned positions at which a record could start, skipping blocks of zeros."""
    for block in range(start, end, _BLOCK_BYTES):
        block_end = min(block + _BLOCK_BYTES, end)
        if bytes(read(block_end - block + _RECORD.size - 1, block)).strip(b"\0"):
            yield from range(block, block_end, ALIGNMENT)


def _seed(salt: int, sequence: int) -> int:
    """Return the initial value of a record's checksum."""
    return crc32c.crc32c(_SEED.pack(salt, sequence))


def _find_round(read: ReadBytes, size_bytes: int, position: int, sequence: int, salt: int) -> FoundRound | None:
    """Read the record at `position`, or return None if there is no complete, valid record."""
    if position + _RECORD.size + _HEAD_SIZE.size > size_bytes:
        return None
    size, crc, found = _RECORD.unpack(read(_RECORD.size, position))
    start = position + _RECORD.size
    if found != sequence or size < _HEAD_SIZE.size or start + size > size_bytes:
        return None
    payload = read(size, start)
    if crc32c.crc32c(payload, _seed(salt, sequence)) != crc:
        return None
    head_end = _HEAD_SIZE.size + _HEAD_SIZE.unpack_from(payload)[0]
    try:
        journaled = _decode_head(payload[_HEAD_SIZE.size : head_end])
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DamageError(
            f"record {sequence} at byte {position} has a valid checksum but an invalid descriptor: {error}"
        ) from error
    if not _describes(journaled, size - head_end):
        raise DamageError(
            f"record {sequence} at byte {position} has a valid checksum, but its descriptor does not match its content"
        )
    end = start + size
    return FoundRound(sequence, position, end + -end % ALIGNMENT, journaled, payload[head_end:])


def _describes(journaled: JournaledRound, content_size: int) -> bool:
    """Return whether the listed ranges are possible and fill the content exactly."""
    pieces = [piece for partition in journaled.partitions for piece in partition.bytes]
    commit_sizes = [commit.size for partition in journaled.partitions for commit in partition.commits]
    return (
        all(piece.position >= 0 and piece.size >= 0 for piece in pieces)
        and min(commit_sizes, default=0) >= 0
        and sum(piece.stored_size for piece in pieces) + sum(commit_sizes) == content_size
    )
