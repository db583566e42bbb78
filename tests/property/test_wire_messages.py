"""Encoding and decoding of every message in every version."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.codec.message_codec import decode, decoder, encode, encode_bytes
from exactlog.core.model.errors import DecodeError
from tests.unit.core.codec.message_strategies import (
    MESSAGES,
    messages_of_any_kind,
    samples,
)


def check_round_trip(message, version, *, cuts_max):
    """Check that the message decodes to itself, and that up to `cuts_max` truncations of it are rejected."""
    encoded = encode_bytes(message, version)

    assert decode(type(message), version, encoded) == message
    for size in range(0, len(encoded), 1 + len(encoded) // cuts_max):
        with pytest.raises(DecodeError):
            decode(type(message), version, encoded[:size])


@pytest.mark.parametrize("message_class", MESSAGES)
def test_sample_of_every_version_round_trips_and_fails_when_truncated(message_class):
    for message, version in samples(message_class):
        check_round_trip(message, version, cuts_max=20)


@given(messages_of_any_kind())
def test_random_message_round_trips_and_fails_when_truncated(message_and_version):
    check_round_trip(*message_and_version, cuts_max=300)


@given(messages_of_any_kind(), st.binary(max_size=20), st.binary(max_size=20))
def test_message_decodes_from_any_buffer_type_at_any_offset(message_and_version, before, after):
    message, version = message_and_version
    encoded = encode_bytes(message, version)
    padded = before + encoded + after

    for buffer in (padded, bytearray(padded), memoryview(padded)):
        assert decoder(type(message), version)(buffer, len(before)) == (message, len(before) + len(encoded))


@given(messages_of_any_kind())
def test_encoding_has_no_empty_parts_and_is_stable(message_and_version):
    message, version = message_and_version

    parts = encode(message, version)

    assert all(parts) or parts == [b""]
    assert isinstance(parts[0], bytes)  # so that a header can be prepended
    assert b"".join(parts) == encode_bytes(decode(type(message), version, b"".join(parts)), version)
