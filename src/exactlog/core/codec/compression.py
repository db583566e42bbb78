"""The five compression codecs of a record batch.

The formats are those that Kafka's Java client writes and reads:

- gzip: one or more members.
- snappy: the block stream of the xerial library. Raw snappy, which librdkafka and others may send, is also read.
- lz4: a frame with independent blocks, because Kafka cannot read linked blocks (KIP-57).
- zstd: one or more frames (KIP-110).

Layout of the xerial stream (big-endian):

    offset  size  field
    0       8     magic                82 53 4e 41 50 50 59 00
    8       4     version              1; ignored, because some producers write it little-endian
    12      4     compatible version   1; ignored
    16            blocks, each an int32 size followed by that many bytes of raw snappy
"""

import struct
from collections.abc import Callable
from enum import IntEnum
from typing import Final

import cramjam

from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.limits import RECORDS_DECOMPRESSED_BYTES_MAX


class Compression(IntEnum):
    """A codec, numbered as in the batch attributes. Kafka's configuration uses the lower-case names."""

    NONE = 0
    GZIP = 1
    SNAPPY = 2
    LZ4 = 3
    ZSTD = 4


COMPRESSION_MASK: Final = 0b111
"""The bits of a batch's attributes that hold the codec."""

_XERIAL_MAGIC: Final = b"\x82SNAPPY\x00"
_XERIAL_HEADER: Final = _XERIAL_MAGIC + struct.pack(">ii", 1, 1)
_XERIAL_BLOCK_BYTES: Final = 32 * 1024
_SIZE: Final = struct.Struct(">i")

# The maximum expansion ratios. They follow from the longest match in deflate and lz4, and from zstd's encoding of a 128
# KiB block in four bytes.
_EXPANSION_MAX: Final = {Compression.GZIP: 1_032, Compression.LZ4: 255, Compression.ZSTD: 32 * 1024}
_CAPACITY_BYTES_MIN: Final = 4 * 1024
_USUAL_BYTES_MAX: Final = 1024 * 1024  # producers limit a batch to this size before they compress it


class TooLargeError(DecodeError):
    """The data decompresses to more than the limit."""


def compression_of_attributes(attributes: int) -> Compression:
    """Return the codec that a batch's attributes name; raises `DecodeError` for the three unused numbers."""
    codec = attributes & COMPRESSION_MASK
    if codec > Compression.ZSTD:
        raise DecodeError(f"compression codec {codec} is unknown")
    return Compression(codec)


def compress(codec: Compression, content: Buffer, *, level: int | None = None) -> bytes:
    """Compress at a level in the range of Kafka's `compression.*.level`, or at the codec's usual level."""
    match codec:
        case Compression.NONE:
            return bytes(content)
        case Compression.GZIP:
            return bytes(cramjam.gzip.compress(content, level=6 if level is None or level < 0 else level))
        case Compression.SNAPPY:
            return _compress_xerial(content)
        case Compression.LZ4:
            # Kafka uses the fast compressor for its default level, 9, and the slow one for all others.
            level = 1 if level is None or level == 9 else level
            compressor = cramjam.lz4.Compressor(level=level, content_checksum=False, block_linked=False)
            compressor.compress(bytes(content))
            return bytes(compressor.finish())
        case Compression.ZSTD:
            return bytes(cramjam.zstd.compress(content, level=3 if level is None else level))


def decompress(codec: Compression, compressed: Buffer, *, bytes_max: int = RECORDS_DECOMPRESSED_BYTES_MAX) -> bytes:
    """Decompress to at most ``bytes_max`` bytes. The limit protects against decompression bombs.

    Raises:
        DecodeError: the data is malformed or truncated, or expands to more than ``bytes_max``.
    """
    match codec:
        case Compression.NONE:
            return bytes(compressed)
        case Compression.GZIP:
            return _decompress_within(codec, cramjam.gzip.decompress_into, compressed, bytes_max=bytes_max)
        case Compression.SNAPPY:
            return _decompress_snappy(compressed, bytes_max=bytes_max)
        case Compression.LZ4:
            return _decompress_within(codec, cramjam.lz4.decompress_into, compressed, bytes_max=bytes_max)
        case Compression.ZSTD:
            return _decompress_within(codec, cramjam.zstd.decompress_into, compressed, bytes_max=bytes_max)


def _decompress_within(
    codec: Compression,
    decompress_into: Callable[[Buffer, bytearray], int],
    compressed: Buffer,
    *,
    bytes_max: int,
) -> bytes:
    # The output size is unknown, and cramjam raises the same exception for a short buffer as for malformed input. So
    # retry with a larger buffer until it would be large enough for any valid input of this length.
    capacity_max = min(bytes_max, len(compressed) * _EXPANSION_MAX[codec])
    usual = min(_USUAL_BYTES_MAX, 64 * len(compressed))  # JSON often shrinks more than eightfold
    capacity = min(capacity_max, max(_CAPACITY_BYTES_MIN, usual, 8 * len(compressed)))
    while True:
        content = bytearray(capacity)
        try:
            size = decompress_into(compressed, content)
        except cramjam.DecompressionError as error:
            if capacity == capacity_max:
                name = codec.name.lower()
                is_full = capacity == bytes_max and "whole buffer" in str(error)
                raise (TooLargeError if is_full else DecodeError)(
                    f"{name} data is malformed, or decompresses to more than {capacity_max} bytes: {error}"
                ) from error
            capacity = min(capacity_max, 8 * capacity)
        else:
            return bytes(memoryview(content)[:size])


def _compress_xerial(content: Buffer) -> bytes:
    view = memoryview(content)
    parts = [_XERIAL_HEADER]
    for start in range(0, len(view), _XERIAL_BLOCK_BYTES):
        block = bytes(cramjam.snappy.compress_raw(view[start : start + _XERIAL_BLOCK_BYTES]))
        parts += (_SIZE.pack(len(block)), block)
    return b"".join(parts)


def _decompress_snappy(compressed: Buffer, *, bytes_max: int) -> bytes:
    view = memoryview(compressed)
    if bytes(view[: len(_XERIAL_MAGIC)]) != _XERIAL_MAGIC:
        return _decompress_raw_snappy(view, bytes_max=bytes_max)
    if len(view) < len(_XERIAL_HEADER):
        raise DecodeError("snappy data is truncated in the stream header")
    blocks: list[bytes] = []
    position = len(_XERIAL_HEADER)
    while position < len(view):
        start = position + _SIZE.size
        if start > len(view):
            raise DecodeError("snappy data is truncated in a block size")
        (size,) = _SIZE.unpack_from(view, position)
        position = start + size
        if size < 0 or position > len(view):
            raise DecodeError(f"a snappy block declares {size} bytes, but {len(view) - start} remain")
        blocks.append(_decompress_raw_snappy(view[start:position], bytes_max=bytes_max))
        bytes_max -= len(blocks[-1])
    return b"".join(blocks)


def _decompress_raw_snappy(block: memoryview, *, bytes_max: int) -> bytes:
    try:
        if cramjam.snappy.decompress_raw_len(block) > bytes_max:
            raise TooLargeError("snappy data exceeds the limit on decompressed size")
        return bytes(cramjam.snappy.decompress_raw(block))
    except cramjam.DecompressionError as error:
        raise DecodeError(f"snappy data is malformed: {error}") from error
