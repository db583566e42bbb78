import gzip

import cramjam
import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.compression import Compression, compress, compression_of_attributes, decompress
from exactlog.core.model.errors import DecodeError

CODECS = list(Compression)
REAL_CODECS = [codec for codec in Compression if codec is not Compression.NONE]


@pytest.mark.parametrize("codec", CODECS)
@given(content=st.one_of(st.binary(max_size=200), st.binary(min_size=1, max_size=4).map(lambda unit: unit * 30_000)))
def test_compression_round_trips(codec, content):
    assert decompress(codec, memoryview(compress(codec, memoryview(content)))) == content


@pytest.mark.parametrize("codec", CODECS)
def test_highly_compressible_content_round_trips(codec):
    content = bytes(5_000_000)

    assert decompress(codec, compress(codec, content)) == content


@pytest.mark.parametrize("codec", CODECS)
def test_compression_is_deterministic(codec):
    assert compress(codec, b"content " * 100) == compress(codec, b"content " * 100)


def test_snappy_is_written_with_xerial_framing():
    compressed = compress(Compression.SNAPPY, bytes(33 * 1024))

    assert compressed[:16].hex() == "82534e41505059000000000100000001"
    first_size = int.from_bytes(compressed[16:20])
    assert bytes(cramjam.snappy.decompress_raw(compressed[20 : 20 + first_size])) == bytes(32 * 1024)
    assert bytes(cramjam.snappy.decompress_raw(compressed[24 + first_size :])) == bytes(1024)


def test_raw_snappy_is_read():
    assert decompress(Compression.SNAPPY, bytes(cramjam.snappy.compress_raw(b"librdkafka" * 50))) == b"librdkafka" * 50


def test_xerial_stream_with_a_little_endian_version_is_read():
    compressed = bytearray(compress(Compression.SNAPPY, b"redpanda"))
    compressed[8:16] = bytes.fromhex("0100000001000000")

    assert decompress(Compression.SNAPPY, compressed) == b"redpanda"


def test_lz4_is_written_in_independent_blocks():
    flags = compress(Compression.LZ4, b"kafka cannot read linked blocks" * 10)[4]

    assert flags & 0b0010_0000


def test_multi_member_gzip_is_read():
    assert decompress(Compression.GZIP, gzip.compress(b"one ") + gzip.compress(b"two")) == b"one two"


@pytest.mark.parametrize("codec", REAL_CODECS)
def test_content_at_the_size_limit_is_decompressed(codec):
    content = bytes(100_000)

    assert decompress(codec, compress(codec, content), bytes_max=len(content)) == content


@pytest.mark.parametrize("codec", REAL_CODECS)
def test_content_over_the_size_limit_is_rejected(codec):
    with pytest.raises(DecodeError, match=r"more than|limit"):
        decompress(codec, compress(codec, bytes(100_000)), bytes_max=99_999)


def test_raw_snappy_block_that_declares_gigabytes_is_rejected():
    with pytest.raises(DecodeError, match="limit"):
        decompress(Compression.SNAPPY, bytes.fromhex("ffffffff0f00"))


@pytest.mark.parametrize("codec", REAL_CODECS)
@pytest.mark.parametrize("content", [b"", b"\x01", b"not compressed at all", bytes(100), b"\xff" * 100])
def test_garbage_raises_decode_error(codec, content):
    with pytest.raises(DecodeError):
        decompress(codec, content)


@pytest.mark.parametrize("codec", REAL_CODECS)
def test_truncated_content_raises_decode_error(codec):
    compressed = compress(codec, bytes(range(256)) * 4)

    for size in range(len(compressed)):
        if codec is Compression.SNAPPY and size == 16:
            continue  # a stream without blocks is complete
        with pytest.raises(DecodeError):
            decompress(codec, compressed[:size])


@pytest.mark.parametrize("size", [-1, -(2**31), 12, 2**31 - 1])
def test_snappy_block_with_a_wrong_size_raises_decode_error(size):
    compressed = bytearray(compress(Compression.SNAPPY, b"content"))
    compressed[16:20] = size.to_bytes(4, signed=True)

    with pytest.raises(DecodeError, match="snappy block"):
        decompress(Compression.SNAPPY, compressed)


@pytest.mark.parametrize("codec", CODECS)
def test_codec_is_read_from_the_low_attribute_bits(codec):
    assert compression_of_attributes(0b111_1000 | codec) is codec


@pytest.mark.parametrize("number", [5, 6, 7])
def test_unknown_codec_number_raises_decode_error(number):
    with pytest.raises(DecodeError, match=f"codec {number} "):
        compression_of_attributes(number)
