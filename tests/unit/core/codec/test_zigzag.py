import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.zigzag import decode_varint, encode_varint, encode_varlong
from exactlog.core.model.errors import DecodeError

INT32 = st.integers(-(2**31), 2**31 - 1)

# From org.apache.kafka.common.utils.ByteUtilsTest.
KNOWN_VARINTS = [
    (0, "00"),
    (-1, "01"),
    (1, "02"),
    (63, "7e"),
    (-64, "7f"),
    (64, "8001"),
    (-65, "8101"),
    (8191, "fe7f"),
    (-8192, "ff7f"),
    (8192, "808001"),
    (-8193, "818001"),
    (1048575, "feff7f"),
    (2147483647, "feffffff0f"),
    (-2147483648, "ffffffff0f"),
]
KNOWN_VARLONGS = [
    *KNOWN_VARINTS,
    (2**63 - 1, "feffffffffffffffff01"),
    (-(2**63), "ffffffffffffffffff01"),
]


@pytest.mark.parametrize(("value", "encoded"), KNOWN_VARINTS)
def test_varint_bytes_match_kafkas(value, encoded):
    assert encode_varint(value).hex() == encoded
    assert decode_varint(bytes.fromhex(encoded)) == (value, len(encoded) // 2)


@pytest.mark.parametrize(("value", "encoded"), KNOWN_VARLONGS)
def test_varlong_bytes_match_kafkas(value, encoded):
    assert encode_varlong(value).hex() == encoded


@given(INT32, st.binary(max_size=3), st.binary(max_size=3))
def test_varint_round_trips_in_the_middle_of_a_buffer(value, before, after):
    encoded = encode_varint(value)

    decoded = decode_varint(memoryview(before + encoded + after), len(before))

    assert decoded == (value, len(before) + len(encoded))


@given(INT32)
def test_varint_and_varlong_encode_a_32_bit_value_alike(value):
    assert encode_varint(value) == encode_varlong(value)


@pytest.mark.parametrize(
    ("encode", "value"),
    [(encode_varint, 2**31), (encode_varint, -(2**31) - 1), (encode_varlong, 2**63), (encode_varlong, -(2**63) - 1)],
)
def test_out_of_range_value_is_not_encoded(encode, value):
    with pytest.raises(ValueError, match="does not fit"):
        encode(value)


@pytest.mark.parametrize("encoded", ["ffffffff1f", "ffffffffff", "808080808000"])
def test_overlong_encoding_raises_decode_error(encoded):
    with pytest.raises(DecodeError, match="longer than"):
        decode_varint(bytes.fromhex(encoded))


@pytest.mark.parametrize("encoded", ["", "80", "ff", "8080", "80808080"])
def test_truncated_encoding_raises_index_error(encoded):
    with pytest.raises(IndexError):
        decode_varint(bytes.fromhex(encoded))
