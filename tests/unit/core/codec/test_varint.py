"""Unsigned varints and the skipping of tagged fields."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.varint import UVARINT_MAX, _read_uvarint, encode_uvarint, skip_tagged_fields

EXAMPLES = {
    0: b"\x00",
    1: b"\x01",
    127: b"\x7f",
    128: b"\x80\x01",
    300: b"\xac\x02",
    16_383: b"\xff\x7f",
    16_384: b"\x80\x80\x01",
    UVARINT_MAX: b"\xff\xff\xff\xff\x0f",
}


@pytest.mark.parametrize(("value", "encoded"), EXAMPLES.items())
def test_varint_has_seven_bits_per_byte_with_low_bits_first(value, encoded):
    assert encode_uvarint(value) == encoded
    assert _read_uvarint(encoded, 0) == (value, len(encoded))


@given(st.integers(0, UVARINT_MAX), st.binary(max_size=3), st.binary(max_size=3))
def test_varint_is_decoded_at_an_offset(value, before, behind):
    encoded = encode_uvarint(value)

    assert _read_uvarint(before + encoded + behind, len(before)) == (value, len(before) + len(encoded))


@pytest.mark.parametrize("encoded", [b"", b"\x80", b"\xff\xff\xff\xff"])
def test_truncated_varint_raises_index_error(encoded):
    with pytest.raises(IndexError):
        _read_uvarint(encoded, 0)


@pytest.mark.parametrize("encoded", [b"\xff\xff\xff\xff\x10", b"\x80\x80\x80\x80\x80\x00"])
def test_varint_over_32_bits_raises_overflow_error(encoded):
    with pytest.raises(OverflowError):
        _read_uvarint(encoded, 0)


def test_unknown_tagged_fields_are_skipped():
    two_fields = b"\x00\x03abc" + b"\x85\x01\x00"

    assert skip_tagged_fields(two_fields + b"behind", 0, 2) == len(two_fields)


def test_tagged_field_count_can_take_two_bytes():
    fields = b"\x01" + b"\x00\x00" * 130

    assert skip_tagged_fields(fields + b"behind", 0, 0x82) == len(fields)


@pytest.mark.parametrize("fields", [b"", b"\x00", b"\x00\x03ab"])
def test_truncated_tagged_fields_raise_index_error(fields):
    with pytest.raises(IndexError):
        skip_tagged_fields(fields, 0, 1)
