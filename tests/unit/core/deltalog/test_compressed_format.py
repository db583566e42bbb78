"""Compressed packs and checkpoints are gzip files whose blocks can be read and lost one at a time."""

import gzip
from random import Random

import pytest

from exactlog.core.deltalog.compressed_format import BLOCK_BYTES, compress_lines, decompress_document, plain_reader

LINES = [b'{"version":%d,"text":"%s"}\n' % (number, b"x" * 400) for number in range(500)]
PLAIN = b"".join(LINES)
BLOCKS = list(compress_lines(LINES))


def reader_of(stored):
    return plain_reader(lambda size, position: stored[position : position + size])


def test_small_file_stays_plain():
    stored = b"".join(compress_lines(LINES[:10]))
    assert stored == b"".join(LINES[:10]) == decompress_document(stored) == reader_of(stored)(len(PLAIN), 0)


def test_large_file_is_standard_gzip_with_whole_lines_in_each_block():
    assert gzip.decompress(b"".join(BLOCKS)) == PLAIN
    assert [gzip.decompress(block)[-1:] for block in BLOCKS] == [b"\n"] * 4


def test_reads_at_any_position_return_the_plain_content():
    read_at, chance = reader_of(b"".join(BLOCKS)), Random(1)
    for _ in range(100):
        size, position = chance.randrange(2 * BLOCK_BYTES), chance.randrange(len(PLAIN) + 1_000)
        assert read_at(size, position) == PLAIN[position : position + size]


@pytest.mark.parametrize("number", range(4))
@pytest.mark.parametrize("position", [0, 4, 30, -5, -1])
def test_corrupt_block_becomes_one_invalid_line_and_the_others_survive(number, position):
    blocks = [bytearray(block) for block in BLOCKS]
    blocks[number][position] ^= 4
    lost = set(gzip.decompress(BLOCKS[number]).splitlines(keepends=True))

    found = reader_of(b"".join(blocks))(len(PLAIN), 0).splitlines(keepends=True)

    assert [line for line in found if line.startswith(b"{")] == [line for line in LINES if line not in lost]
    assert len(found) == len(LINES) - len(lost) + 1


def test_document_must_be_exactly_one_valid_block():
    document = Random(2).randbytes(2 * BLOCK_BYTES).hex().encode() + b"\n"
    (stored,) = compress_lines([document])
    assert decompress_document(stored) == document
    assert document not in (decompress_document(stored[:-1]), decompress_document(stored + b"\0"))
