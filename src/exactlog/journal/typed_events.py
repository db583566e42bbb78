"""The default codec, which converts between Python objects and event payloads.

| object | payload | decoded as |
|---|---|---|
| `None` | none | `None` |
| `str` | text | `str` |
| `bytes` | binary | `bytes` |
| a tagged `msgspec.Struct` | JSON with its tag | its class |
| another `msgspec.Struct`, a dataclass, a pydantic model | JSON with the class name in `type` | its class |
| `dict`, `list`, numbers, `bool` | JSON | the same |

An object whose class is not registered with the reader's codec is decoded as a `dict`. `round_trip.py` rejects the
objects that this table does not preserve.
"""

import dataclasses
import inspect
import logging
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Any, Final, Protocol, cast

import msgspec

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.payload import BinaryPayload, JsonPayload, Payload, TextPayload
from exactlog.core.model.errors import DecodeError

_log = logging.getLogger(__name__)

TYPE_FIELD: Final = "type"
"""The JSON field that holds the class name."""


class EventCodec(Protocol):
    """Converts events and snapshot states to payloads and back."""

    def encode(self, event: object) -> Payload | None:
        """Return an object's payload. Raises `JournalInputError` if it cannot be encoded."""

    def decode(self, payload: Payload | None) -> object:
        """Return the object in a payload. Raises `DecodeError` if the payload does not match its type."""


class TypedEvents:
    """The default `EventCodec`.

    Args:
        types: the structs, dataclasses and pydantic models to decode into.

    Attributes:
        classes: those classes.

    Raises:
        JournalInputError: two of them have the same name or tag.
    """

    def __init__(self, types: Iterable[type] = ()) -> None:
        self._types: dict[str, dict[str | int, type]] = {}  # by tag field and tag
        for kind in types:
            field, name = _name_of(kind)
            if self._types.setdefault(field, {}).setdefault(name, kind) is not kind:
                raise JournalInputError(
                    f"two event classes have the name {name!r}", hint="give one of them another tag"
                )
        self.classes = frozenset(kind for named in self._types.values() for kind in named.values())
        self._stored_names = {kind: _stored_names(kind) for kind in self.classes}
        self._warned_of: set[type] = set()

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

    def decode_own(self, payload: Payload | None, kind: type) -> object:
        """Decode the payload of a `kind` object as a reader that has this class would. Raises `DecodeError`."""
        value = self.decode(payload)
        return _object_of(kind, value) if isinstance(value, dict) and self.is_unlisted(kind) else value

    def is_unlisted(self, kind: type) -> bool:
        """Return whether this codec can encode objects of a class, but would decode them as dicts."""
        return kind not in self.classes and _is_event_class(kind)

    def class_of(self, payload: Payload | None) -> type | None:
        """Return the registered class that a payload names, even if it does not match that class."""
        try:
            return self._class_of(payload.value()) if isinstance(payload, JsonPayload) else None
        except msgspec.DecodeError:
            return None

    def _class_of(self, value: object) -> type | None:
        if isinstance(value, dict):
            for field, named in self._types.items():
                name = value.get(field)
                if type(name) in {str, int} and name in named:
                    return named[name]
        return None

    def _typed(self, value: Any) -> object:  # noqa: ANN401  any JSON value
        kind = self._class_of(value)
        if kind is None:
            return value
        decoded, known = _object_of(kind, value), self._stored_names[kind]
        if not known.issuperset(value) and not value.keys() >= known:
            self._warn_of_renaming(kind, decoded, unknown=value.keys() - known, missing=known - value.keys())
        return decoded

    def _warn_of_renaming(self, kind: type, decoded: object, *, unknown: set[str], missing: frozenset[str]) -> None:
        """Warn once if a stored field is ignored while a declared one gets its default.

        That is how a renamed field looks. It is not an error, because removing one field and adding another looks the
        same.
        """
        missing -= getattr(decoded, "model_fields_set", frozenset())  # an alias or a validator has filled these
        if missing and kind not in self._warned_of:
            self._warned_of.add(kind)
            _log.warning(
                "a stored %s has the fields %s, which its class ignores, and lacks %s, which get their defaults; if a "
                "field was renamed, declare its stored name as an alias",
                kind.__name__,
                sorted(unknown),
                sorted(missing),
            )


def codec_of(events: object) -> EventCodec:
    """Return the codec for the `events` argument of `Journals.open`. Raises `JournalInputError`."""
    if not isinstance(events, type | str | bytes):
        if isinstance(events, Iterable) and not _is_model(type(events)):
            return TypedEvents(events)
        if callable(getattr(events, "encode", None)) and callable(getattr(events, "decode", None)):
            return cast("EventCodec", events)
    raise JournalInputError(
        f"events must be a list of classes or an EventCodec object, not {events!r:.80}",
        hint="put a single class in a list: events=[Deposited]",
    )


def _is_event_class(kind: type) -> bool:
    if issubclass(kind, BinaryPayload | TextPayload | JsonPayload):
        return False
    return issubclass(kind, msgspec.Struct) or dataclasses.is_dataclass(kind) or _is_model(kind)


def _is_model(kind: type) -> bool:
    return hasattr(kind, "model_dump") and hasattr(kind, "model_validate")


def _is_tagged(kind: type) -> bool:
    return issubclass(kind, msgspec.Struct) and kind.__struct_config__.tag is not None


def _name_of(kind: Any) -> tuple[str, str | int]:  # noqa: ANN401  unchecked input
    """Return the JSON field and value that identify a class."""
    if not isinstance(kind, type) or not _is_event_class(kind):
        raise JournalInputError(
            f"{getattr(kind, '__name__', kind)!r:.80} cannot be used as an event class",
            hint="list each msgspec struct, dataclass or pydantic model class separately",
        )
    if issubclass(kind, msgspec.Struct) and (config := kind.__struct_config__).tag is not None:
        return config.tag_field or TYPE_FIELD, config.tag
    return TYPE_FIELD, kind.__name__


def _stored_names(kind: Any) -> frozenset[str]:  # noqa: ANN401  pydantic is optional
    """Return the names in the JSON object of a class, including its tag field."""
    if issubclass(kind, msgspec.Struct):
        names: Iterable[str] = kind.__struct_encode_fields__
    elif dataclasses.is_dataclass(kind):
        names = (field.name for field in dataclasses.fields(kind))
    else:
        names = (*getattr(kind, "model_fields", ()), *getattr(kind, "model_computed_fields", ()))
    return frozenset((_name_of(kind)[0], *names))


def _with_type(event: Any) -> object:  # noqa: ANN401  any user value
    """Return the value to encode as JSON, with the class name added if the object has no tag."""
    kind = type(event)
    if _is_tagged(kind) or not _is_event_class(kind):
        return event
    try:
        members = _dump_model(event) if _is_model(kind) else msgspec.to_builtins(event)
    except (TypeError, ValueError, RecursionError) as error:
        raise JournalInputError(f"cannot encode this {kind.__name__} as JSON: {error}") from error
    if not isinstance(members, Mapping) or TYPE_FIELD in members:
        raise JournalInputError(
            f"cannot encode {kind.__name__}: it must become a JSON object without a field {TYPE_FIELD!r}, "
            "which holds the class name",
            hint="use a tagged msgspec.Struct, or rename the field",
        )
    return {TYPE_FIELD: kind.__name__, **members}


def _dump_model(model: Any) -> object:  # noqa: ANN401  pydantic is optional
    # Computed fields are stored for readers without the class, unless the model would take them for extra fields.
    if getattr(model, "model_config", {}).get("extra") in {"forbid", "allow"}:
        return model.model_dump(mode="json", round_trip=True)
    return model.model_dump(mode="json")


def _object_of(kind: type, value: dict[str, object]) -> object:
    members = value if _is_tagged(kind) else {name: member for name, member in value.items() if name != TYPE_FIELD}
    try:
        return _model_of(kind, members) if _is_model(kind) else msgspec.convert(members, kind, str_keys=True)
    except Exception as error:  # the class's own validators run here, and may raise anything
        raise DecodeError(f"a payload does not match the class {kind.__name__}: {error}") from error


def _model_of(kind: Any, members: dict[str, object]) -> object:  # noqa: ANN401  pydantic is optional
    if not _validates_by_name(kind):
        return kind.model_validate(members)
    # Models are stored under their field names, which pydantic ignores for a field with an alias unless it is told not
    # to. Validating JSON text lets strict models accept the JSON form of dates, tuples and enums.
    return kind.model_validate_json(msgspec.json.encode(members), by_alias=True, by_name=True)


@lru_cache(maxsize=1_024)
def _validates_by_name(kind: type) -> bool:
    """Return whether a model has the `by_name` option of pydantic 2.11."""
    validate = getattr(kind, "model_validate_json", None)
    return validate is not None and "by_name" in inspect.signature(validate).parameters
