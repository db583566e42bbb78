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
_NO_ATTRIBUTES_OR_DELAY: Final = _NO_ATTRIBUTES + encode_varlong(0)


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
    parts: list[Any] = []
    first = timestamps[0]
    for index, record in enumerate(records):
        timestamp = timestamps[index]
        delta = 0 if timestamp is first else int(timestamp - first)
        add_record(parts, index, delta, record.key, record.value, record.headers)
    return b"".join(parts)


def encode_record(offset_delta: int, timestamp_delta: int, key: Any, value: Any, headers: Headers) -> bytes:
    """Encode one record. The key and value are bytes-like or None.

    Raises:
        ValueError: a delta or a length does not fit its type.
    """
    parts: list[Any] = []
    add_record(parts, offset_delta, timestamp_delta, key, value, headers)
    return b"".join(parts)


def add_record(  # noqa: PLR0917 - positional arguments are the fastest to pass
    parts: list[Any], offset_delta: int, timestamp_delta: int, key: Any, value: Any, headers: Headers
) -> None:
    """Append a record's fields. The caller joins all parts once, so that a key or value is copied only once."""
    time = _NO_ATTRIBUTES_OR_DELAY if timestamp_delta == 0 else _NO_ATTRIBUTES + encode_varlong(timestamp_delta)
    offset = encode_varint(offset_delta)
    key_bytes, value_bytes = _size_of(key), _size_of(value)
    key_length = _NULL if key is None else encode_varint(key_bytes)
    value_length = _NULL if value is None else encode_varint(value_bytes)
    end = _encode_headers(headers) if headers else _NO_HEADERS
    size = len(time) + len(offset) + len(key_length) + key_bytes + len(value_length) + value_bytes + len(end)
    parts.append(encode_varint(size))
    parts.append(time)
    parts.append(offset)
    parts.append(key_length)
    if key_bytes:
        parts.append(key)
    parts.append(value_length)
    if value_bytes:
        parts.append(value)
    parts.append(end)


def _size_of(content: Any) -> int:
    return 0 if content is None else len(content)


def _encode_headers(headers: Sequence[Any]) -> bytes:
    parts: list[Any] = [encode_varint(len(headers))]
    for name, value in headers:
        encoded_name = name.encode()
        parts += [encode_varint(len(encoded_name)), encoded_name]
        parts += [_NULL] if value is None else [encode_varint(len(value)), value]
    return b"".join(parts)
