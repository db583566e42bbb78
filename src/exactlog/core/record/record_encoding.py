"""Encodes records. `record_format` describes the layout.

mypyc compiles this module (see `exactlog.compiled`). Compiled code checks its annotations at run time, so the values
that come from applications are annotated loosely. A `bytes` annotation would reject a `memoryview`.
"""

# ruff: noqa: ANN401

from collections.abc import Iterable, Sequence
from typing import Any, Final, Protocol, TypeAlias

from exactlog.core.codec.zigzag import encode_varint, encode_varlong

Headers: TypeAlias = Sequence[tuple[str, bytes | None]]

_NULL: Final = encode_varint(-1)
_NO_HEADERS: Final = encode_varint(0)
_NO_ATTRIBUTES: Final = b"\x00"


class Encodable(Protocol):
    """A record that has no offset yet."""

    @property
    def key(self) -> Any: ...
    @property
    def value(self) -> Any: ...
    @property
    def headers(self) -> Headers: ...
    @property
    def timestamp_ms(self) -> Any: ...


def encode_records(records: Iterable[Encodable], timestamps: list[Any]) -> bytes:
    """Encode records with these timestamps, as deltas from the first record. Raises as `encode_record`."""
    return b"".join(
        [
            encode_record(index, int(timestamps[index] - timestamps[0]), record.key, record.value, record.headers)
            for index, record in enumerate(records)
        ]
    )


def encode_record(offset_delta: int, timestamp_delta: int, key: Any, value: Any, headers: Headers) -> bytes:
    """Encode one record. The key and value are bytes-like or None.

    Raises:
        ValueError: a delta or a length does not fit its type.
    """
    body = b"".join(
        [
            _NO_ATTRIBUTES,
            encode_varlong(timestamp_delta),
            encode_varint(offset_delta),
            _NULL if key is None else encode_varint(len(key)),
            key or b"",
            _NULL if value is None else encode_varint(len(value)),
            value or b"",
            _encode_headers(headers) if headers else _NO_HEADERS,
        ]
    )
    return encode_varint(len(body)) + body


def _encode_headers(headers: Sequence[Any]) -> bytes:
    parts: list[Any] = [encode_varint(len(headers))]
    for name, value in headers:
        encoded_name = name.encode()
        parts += [encode_varint(len(encoded_name)), encoded_name]
        parts += [_NULL] if value is None else [encode_varint(len(value)), value]
    return b"".join(parts)
