"""Converts the value and the key that an application passes to any `send`."""

from collections.abc import Mapping
from typing import Any, ClassVar, Protocol
from uuid import UUID

import msgspec

from exactlog.core.codec.json_values import encode_json, is_object_class
from exactlog.core.codec.types_header_format import HEADER_NAME, NUMERALS, declaration_of


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _Model(Protocol):
    def model_dump(self) -> object: ...


type Data = bytes | str | None
type Value = Data | Mapping[Any, object] | msgspec.Struct | _Dataclass | _Model
type Key = Data | int | UUID


def encode_value(value: object) -> tuple[Data, tuple[tuple[str, bytes], ...]]:
    """Return a record's value, and the headers that go before the caller's. An object becomes JSON.

    Raises:
        TypeError: the value or one of its fields has an unsupported type.
        ValueError: it has NaN or infinity.
    """
    if type(value) is not dict and not is_object_class(type(value)):
        if value is None or isinstance(value, bytes | str):
            return value, ()
        raise TypeError(
            "a record's value must be bytes, text, None, a dict, a dataclass, a msgspec struct or a pydantic model, "
            f"not {type(value).__name__}; put it into a dict, or serialize it first"
        )
    content = encode_json(value)
    if content.translate(NUMERALS).find(b'"0') >= 0 and (declaration := declaration_of(value, content)):
        return content, ((HEADER_NAME, declaration),)
    return content, ()


def encode_key(key: object) -> Data:
    """Return a record's key. An integer or a UUID becomes its text. Raises `TypeError`."""
    if type(key) is str or key is None or isinstance(key, bytes | str):
        return key
    if isinstance(key, UUID):
        return str(key)
    if isinstance(key, int) and not isinstance(key, bool):
        return str(int(key))  # an enum's own text may be its name
    raise TypeError(f"a record's key must be bytes, text, an integer, a UUID or None, not {type(key).__name__}")
