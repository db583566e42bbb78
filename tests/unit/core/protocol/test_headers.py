"""The byte layout of request and response headers, and the header version of each API."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.model.errors import DecodeError, EncodeError
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_request_header,
    decode_response_header,
    encode_request_header,
    encode_response_header,
    request_header_version,
    response_header_version,
)

CONTROLLED_SHUTDOWN = 7


def test_header_v1_ends_with_the_client_id():
    header = RequestHeader(api_key=ApiKey.METADATA, api_version=8, correlation_id=5, client_id="me")
    encoded = b"\x00\x03\x00\x08\x00\x00\x00\x05\x00\x02me"

    assert encode_request_header(header) == encoded
    assert decode_request_header(encoded + b"body") == (header, len(encoded))


def test_header_v2_has_tagged_fields_and_a_non_compact_client_id():
    header = RequestHeader(api_key=ApiKey.METADATA, api_version=9, correlation_id=-1, client_id=None)
    encoded = b"\x00\x03\x00\x09\xff\xff\xff\xff\xff\xff\x00"

    assert encode_request_header(header) == encoded
    assert decode_request_header(b"before" + encoded, 6) == (header, 6 + len(encoded))


def test_tagged_fields_of_a_header_are_skipped():
    encoded = b"\x00\x03\x00\x09\x00\x00\x00\x00\x00\x00" + b"\x01\x05\x03abc"

    assert decode_request_header(encoded + b"body") == (
        RequestHeader(api_key=3, api_version=9, correlation_id=0, client_id=""),
        len(encoded),
    )


def test_controlled_shutdown_v0_header_has_no_client_id():
    header = RequestHeader(api_key=CONTROLLED_SHUTDOWN, api_version=0, correlation_id=5)
    encoded = b"\x00\x07\x00\x00\x00\x00\x00\x05"

    assert encode_request_header(header) == encoded
    assert decode_request_header(encoded) == decode_request_header(encoded + b"body") == (header, 8)


@pytest.mark.parametrize("api", APIS.values(), ids=lambda api: api.name)
def test_flexible_versions_use_headers_with_tagged_fields(api):
    for version in range(api.versions.lowest, api.versions.highest + 1):
        is_flexible = version >= api.flexible_from
        assert request_header_version(api.key, version) == (2 if is_flexible else 1)
        if api.key != ApiKey.API_VERSIONS:
            assert response_header_version(api.key, version) == (1 if is_flexible else 0)


def test_api_versions_response_header_is_always_v0():
    assert {response_header_version(ApiKey.API_VERSIONS, version) for version in range(100)} == {0}


def test_header_of_a_future_api_version_is_decoded():
    encoded = b"\x00\x12\x7f\xff\x00\x00\x00\x01\x00\x02me\x00"

    header, end = decode_request_header(encoded)

    assert (header.api_key, header.api_version, header.client_id, end) == (18, 32_767, "me", len(encoded))


def test_never_flexible_api_always_uses_header_v1():
    assert request_header_version(ApiKey.OFFSET_DELETE, 32_767) == 1


@pytest.mark.parametrize("api_key", [CONTROLLED_SHUTDOWN, 999, -1])
def test_unknown_api_key_is_rejected_with_its_number(api_key):
    encoded = api_key.to_bytes(2, "big", signed=True) + b"\x00\x01" + bytes(10)

    with pytest.raises(DecodeError, match=f"API key {api_key}$"):
        decode_request_header(encoded)


@pytest.mark.parametrize(
    ("encoded", "reason"),
    [
        (b"\x00\x03\x00\x08\x00\x00\x00\x05\x00\x03me", "client id .* size of 3, .* 2 bytes"),
        (b"\x00\x03\x00\x08\x00\x00\x00\x05\xff\xfeme", "client id .* size of -2"),
        (b"\x00\x03\x00\x08\x00\x00\x00\x05\x00\x01\xff", "client id .* UTF-8"),
        (b"\x00\x03\x00\x09\x00\x00\x00\x05\x00\x00" + b"\xff" * 6, "varint .* 32 bits"),
    ],
)
def test_malformed_header_is_rejected_with_the_cause(encoded, reason):
    with pytest.raises(DecodeError, match=reason):
        decode_request_header(encoded)


@given(
    st.sampled_from(sorted(APIS)).flatmap(
        lambda key: st.builds(
            RequestHeader,
            api_key=st.just(key),
            api_version=st.integers(0, 32_767),
            correlation_id=st.integers(-(2**31), 2**31 - 1),
            client_id=st.none() | st.text(st.characters(exclude_categories=("Cs",))),
        )
    )
)
def test_any_header_round_trips_and_its_truncations_are_rejected(header):
    encoded = encode_request_header(header)

    assert decode_request_header(encoded) == decode_request_header(memoryview(encoded)) == (header, len(encoded))
    for size in range(len(encoded)):
        with pytest.raises(DecodeError):
            decode_request_header(encoded[:size])


@given(st.binary(max_size=30))
def test_random_bytes_raise_only_decode_error(encoded):
    for decode in (decode_request_header, lambda buffer: decode_response_header(buffer, header_version=1)):
        with suppress(DecodeError):
            decode(encoded)


def test_out_of_range_correlation_id_is_not_encoded():
    with pytest.raises(EncodeError):
        encode_request_header(RequestHeader(api_key=3, api_version=8, correlation_id=2**31))


def test_response_header_is_a_correlation_id_and_optional_tagged_fields():
    assert encode_response_header(5, header_version=0) == b"\x00\x00\x00\x05"
    assert encode_response_header(5, header_version=1) == b"\x00\x00\x00\x05\x00"
    assert decode_response_header(b"\x00\x00\x00\x05body", header_version=0) == (5, 4)
    assert decode_response_header(b"\x00\x00\x00\x05\x01\x00\x02abbody", header_version=1) == (5, 9)


@pytest.mark.parametrize(
    "encoded", [b"", b"\x00\x00\x00", b"\x00\x00\x00\x05", b"\x00\x00\x00\x05\x01", b"\x00" * 4 + b"\xff" * 6]
)
def test_malformed_response_header_is_rejected(encoded):
    with pytest.raises(DecodeError):
        decode_response_header(encoded, header_version=1)
