"""Every decoder rejects malformed bytes with `DecodeError`, without allocating much memory first."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.message_codec import decode, decoder, encode_bytes
from exactlog.core.model.errors import DecodeError
from tests.support.memory_peak import allocated_bytes
from tests.unit.core.codec.message_strategies import (
    FEW_EXAMPLES,
    MESSAGES,
    MESSAGES_AND_VERSIONS,
    messages,
    name_of,
    samples,
)

# Impossible lengths and counts, as fixed-size integers and as varints.
BAD_SIZES = {
    "huge fixed": b"\x7f",
    "negative fixed": b"\x80",
    "huge varint": b"\xff\xff\xff\xff\x0f",
    "large varint": b"\xff\xff\xff\x7f",
    "endless varint": b"\xff",
    "zero and huge": b"\x00\x7f\xff\xff\xff",
    "one and huge": b"\x01\x00\x00\x00\x7f",
}
MEMORY_BYTES_MAX = 256 * 1024


def decode_or_reject(message_class, version, buffer):
    """Decode the bytes, and let any exception other than `DecodeError` fail the test."""
    with suppress(DecodeError):
        decode(message_class, version, buffer)


@pytest.mark.sample(30)
@pytest.mark.parametrize("message_class", MESSAGES)
def test_corrupted_sample_raises_only_decode_error(message_class):
    for message, version in samples(message_class):
        encoded = encode_bytes(message, version)
        for position in range(0, len(encoded), 1 + len(encoded) // 20):
            for byte in (b"\x00", b"\x7f", b"\xff"):
                decode_or_reject(message_class, version, encoded[:position] + byte + encoded[position + 1 :])


@pytest.mark.slow
@pytest.mark.parametrize("case", MESSAGES_AND_VERSIONS, ids=name_of)
@FEW_EXAMPLES
@given(data=st.data())
def test_random_bytes_raise_only_decode_error(case, data):
    message_class, version = case
    noise = data.draw(st.binary(max_size=200))
    corrupted = bytearray(encode_bytes(data.draw(messages(message_class, version)), version) or b"\x00")
    for position in data.draw(st.lists(st.integers(0, len(corrupted) - 1), min_size=1, max_size=4)):
        corrupted[position] = data.draw(st.integers(0, 255))

    for buffer in (noise, memoryview(noise), corrupted, memoryview(corrupted)):
        decode_or_reject(message_class, version, buffer)


@pytest.mark.own_process
@pytest.mark.sample(1)
@pytest.mark.parametrize("bad_size", BAD_SIZES.values(), ids=BAD_SIZES)
def test_impossible_size_allocates_no_memory(bad_size):
    for message_class, version in MESSAGES_AND_VERSIONS:
        decoder(message_class, version)  # compile it before memory is measured

    def decode_all():
        for message_class, version in MESSAGES_AND_VERSIONS:
            for offset in range(8):
                decode_or_reject(message_class, version, bytes(offset) + bad_size * 40)

    assert allocated_bytes(decode_all) < MEMORY_BYTES_MAX
