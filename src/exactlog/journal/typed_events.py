"""The default codec, which converts between Python objects and event payloads.

| object | payload | decoded as |
|---|---|---|
| `None` | none | `None` |
| `str` | text | `str` |
| `bytes` | binary | `bytes` |
| a tagged `msgspec.Struct` | JSON with its tag | its class |
| another `msgspec.Struct`, a dataclass, a pydantic model | JSON with the class name in `type` | its class |
| `dict`, `list`, numbers, `bool` | JSON | the same |

An object whose class is not registered with the reader's codec is decoded as a `dict`.
"""

import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any, Final, Protocol, TypeGuard

import msgspec

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.payload import BinaryPayload, JsonPayload, Payload, TextPayload
from exactlog.core.model.errors import DecodeError

TYPE_FIELD: Final = "type"
"""The JSON field that holds the class name."""


class EventCodec(Protocol):
    """Converts events and snapshot states to payloads and back."""

    def encode(self, event: object) -> Payload | None:
        """Return an object's payload. Raises `JournalInputError` if it cannot be encoded."""

    def decode(self, payload: Payload | None) -> object:
        """Return the object in a payload. Raises `DecodeError` if the payload does not match its type."""


class _Model(Protocol):
    """The part of a pydantic model that the codec uses."""

    def model_dump(self, *, mode: str) -> dict[str, Any]: ...
    @classmethod
    def model_validate(cls, value: object) -> object: ...


class TypedEvents:
    """The default `EventCodec`.

    Args:
        types: the structs, dataclasses and pydantic models to decode into.

    Raises:
        JournalInputError: two of them have the same name or tag.
    """

    def __init__(self, types: Iterable[type] = ()) -> None:
        self._types: dict[tuple[str, str], type] = {}
        for kind in types:
            name = _name_of(kind)
            if self._types.setdefault(name, kind) is not kind:
                raise JournalInputError(
                    f"two event classes have the name {name[1]!r}", hint="give one of them another tag"
                )

    def encode(self, event: object) -> Payload | None:
        """See `EventCodec`."""
        match event:
            case None:
                return None
            case BinaryPayload() | TextPayload() | JsonPayload():
                return event
            case str():
                return TextPayload(event)
            case bytes() | bytearray() | memoryview():
                return BinaryPayload(bytes(event))
            case _:
                return JsonPayload.of(_with_type(event))

    def decode(self, payload: Payload | None) -> object:
        """See `EventCodec`."""
        match payload:
            case None:
                return None
            case JsonPayload():
                try:
                    return self._typed(payload.value())
                except msgspec.DecodeError as error:
                    raise DecodeError(f"a JSON payload cannot be decoded: {error}") from error
            case _:
                return payload.content

    def _typed(self, value: object) -> object:
        if not isinstance(value, dict):
            return value
        for (field, name), kind in self._types.items():
            if value.get(field) == name:
                return _object_of(kind, value, field)
        return value


def _name_of(kind: type) -> tuple[str, str]:
    """Return the JSON field and value that identify a class."""
    if issubclass(kind, msgspec.Struct):
        config = kind.__struct_config__
        if config.tag is not None:
            return config.tag_field or TYPE_FIELD, str(config.tag)
    elif not dataclasses.is_dataclass(kind) and not hasattr(kind, "model_validate"):
        raise JournalInputError(
            f"{kind.__name__} cannot be used as an event class",
            hint="pass msgspec structs, dataclasses or pydantic models",
        )
    return TYPE_FIELD, kind.__name__


def _with_type(event: object) -> object:
    """Return the value to encode as JSON, with the class name added if the object has no tag."""
    if isinstance(event, msgspec.Struct) and type(event).__struct_config__.tag is not None:
        return event
    if isinstance(event, msgspec.Struct) or (dataclasses.is_dataclass(event) and not isinstance(event, type)):
        try:
            members = msgspec.to_builtins(event)
        except (TypeError, ValueError) as error:
            raise JournalInputError(f"cannot encode this {type(event).__name__} as JSON: {error}") from error
    elif _is_model(event):
        members = event.model_dump(mode="json")
    else:
        return event
    if not isinstance(members, Mapping) or TYPE_FIELD in members:
        raise JournalInputError(
            f"cannot encode {type(event).__name__}: it must become a JSON object without a field {TYPE_FIELD!r}, "
            "which holds the class name",
            hint="use a tagged msgspec.Struct, or rename the field",
        )
    return {TYPE_FIELD: type(event).__name__, **members}


def _object_of(kind: type, value: dict[str, object], field: str) -> object:
    is_tagged = issubclass(kind, msgspec.Struct) and kind.__struct_config__.tag is not None
    members = value if is_tagged else {name: member for name, member in value.items() if name != field}
    try:
        if hasattr(kind, "model_validate"):
            return kind.model_validate(members)
        return msgspec.convert(members, kind)
    except (msgspec.ValidationError, ValueError) as error:
        raise DecodeError(f"a payload does not match the class {kind.__name__}: {error}") from error


def _is_model(event: object) -> TypeGuard[_Model]:
    return hasattr(event, "model_dump") and hasattr(type(event), "model_validate")
