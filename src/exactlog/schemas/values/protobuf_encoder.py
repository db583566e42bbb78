"""Encodes JSON as Protobuf with a schema id in front. The JSON has the form that `protobuf_writer` decodes to.

A subject names a file and not a message. The member `@type` can name the message. Without it, the value must fit
exactly one of the file's messages that no other one contains.
"""

import json
from collections.abc import Iterable, Iterator
from datetime import timedelta
from decimal import Decimal
from typing import Any, Final

from google.protobuf import json_format, message_factory

from exactlog.core.model.errors import EncodeError
from exactlog.core.schemas.framing import encode_message_indexes, id_prefix
from exactlog.schemas.values.json_form import BAD_VALUE, EPOCH_DAY
from exactlog.schemas.values.json_input import member_path, misfit, parse_input, raw_value, timestamp_nanos
from exactlog.schemas.values.protobuf_writer import SCALARS
from exactlog.schemas.values.value_types import STRING, Scalar

# The library has no annotations.
_Descriptor = Any
_Message = Any
_Json = Any

_TYPE_MEMBER: Final = "@type"
_WRITTEN_AS_TEXT: Final = frozenset({"google.protobuf.Duration", "google.protobuf.FieldMask"})
_HOLDS_BLANK: Final = frozenset({"google.protobuf.StringValue", "google.protobuf.BytesValue", "google.protobuf.Value"})
_ANY_JSON: Final = frozenset({"google.protobuf.Struct", "google.protobuf.Value", "google.protobuf.ListValue"})


class ProtobufEncoder:
    """Encodes values with the messages of one registered file."""

    def __init__(self, schema_id: int, file: _Descriptor) -> None:
        self._prefix = id_prefix(schema_id)
        top = list(file.message_types_by_name.values())
        self._indexes = dict(_with_indexes(top, ()))
        used = {field.message_type for each in self._indexes for field in each.fields if field.message_type != each}
        self._roots = [each for each in top if each not in used] or top

    def encode(self, text: bytes, *, is_json: bool = False) -> bytes:  # noqa: ARG002  a message is always JSON
        given = parse_input(text, is_bare=False)
        candidates = self._roots
        if isinstance(given, dict) and _TYPE_MEMBER in given:
            name = str(given.pop(_TYPE_MEMBER))
            candidates = [each for each in self._indexes if name in {each.name, each.full_name}]
            if not candidates:
                raise EncodeError(f"the schema has no message {name}")
        encoded = {}
        reasons = []
        for each in candidates:
            try:
                encoded[each.full_name] = encode_message_indexes(self._indexes[each]) + _serialize(each, given)
            except EncodeError as error:
                reasons.append(f"as {each.full_name}, {error}")
        if len(encoded) > 1:
            raise EncodeError(f'it fits the messages {", ".join(encoded)}; name one in the member "{_TYPE_MEMBER}"')
        if not encoded:
            raise EncodeError("; ".join(reasons))
        return self._prefix + encoded.popitem()[1]


def _with_indexes(
    messages: Iterable[_Descriptor], outer: tuple[int, ...]
) -> Iterator[tuple[_Descriptor, tuple[int, ...]]]:
    for index, each in enumerate(messages):
        yield each, (*outer, index)
        yield from _with_indexes(each.nested_types, (*outer, index))


def _serialize(descriptor: _Descriptor, given: _Json) -> bytes:
    message = message_factory.GetMessageClass(descriptor)()
    _fill_fields(message, given, "")
    if missing := message.FindInitializationErrors():
        raise EncodeError(f"field {missing[0]} is missing, and is required")
    return bytes(message.SerializeToString(deterministic=True))


def _fill_fields(message: _Message, given: _Json, path: str) -> None:
    if not isinstance(given, dict):
        raise misfit(given, path, "an object")
    descriptor = message.DESCRIPTOR
    for name, value in given.items():
        inner = member_path(path, name)
        field = descriptor.fields_by_name.get(name) or descriptor.fields_by_camelcase_name.get(name)
        if field is None:
            raise EncodeError(f"the schema has no field {inner}")
        if value is None or (value == "" and _is_unset_when_blank(field)):
            continue
        if field.containing_oneof is not None and (other := message.WhichOneof(field.containing_oneof.name)):
            raise EncodeError(f"the fields {other} and {inner} are in one oneof, so only one may be set")
        try:
            _set_field(message, field, value, inner)
        except EncodeError:
            raise
        except (TypeError, json_format.Error, *BAD_VALUE) as error:
            raise misfit(value, inner, "its type") from error


def _is_unset_when_blank(field: _Descriptor) -> bool:
    """Return whether a field is optional and cannot hold an empty string, as an empty CSV cell gives it."""
    if field.message_type is not None:
        return field.has_presence and field.message_type.full_name not in _HOLDS_BLANK
    return field.has_presence and field.type not in {field.TYPE_STRING, field.TYPE_BYTES}


def _set_field(message: _Message, field: _Descriptor, given: _Json, path: str) -> None:
    target = getattr(message, field.name)
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        _fill_map(target, field.message_type, given, path)
    elif field.is_repeated:
        if not isinstance(given, list):
            raise misfit(given, path, "an array")
        for item in given:
            if field.message_type is None:
                target.append(_scalar(field, item, path))
            else:
                _fill(target.add(), item, path)
    elif field.message_type is None:
        setattr(message, field.name, _scalar(field, given, path))
    else:
        target.SetInParent()
        _fill(target, given, path)


def _fill_map(target: _Message, entry: _Descriptor, given: _Json, path: str) -> None:
    if not isinstance(given, dict):
        raise misfit(given, path, "an object")
    values = entry.fields_by_number[2]
    for name, item in given.items():
        key = _scalar(entry.fields_by_number[1], name, path)
        if values.message_type is None:
            target[key] = _scalar(values, item, member_path(path, name))
        else:
            _fill(target[key], item, member_path(path, name))


def _fill(message: _Message, given: _Json, path: str) -> None:
    """Fill a field's message. The JSON of a well-known type may be a scalar."""
    descriptor = message.DESCRIPTOR
    if descriptor.full_name in _ANY_JSON:
        json_format.Parse(json.dumps(given, default=float), message)
    elif isinstance(given, dict):
        _fill_fields(message, given, path)
    elif descriptor.file.name == "google/protobuf/wrappers.proto":
        message.value = _scalar(descriptor.fields[0], given, path)
    elif descriptor.full_name == "google.protobuf.Timestamp":
        message.FromNanoseconds(timestamp_nanos(given))
    elif descriptor.full_name in _WRITTEN_AS_TEXT:
        message.FromJsonString(given)
    elif descriptor.full_name == "google.type.Date":
        day = EPOCH_DAY + timedelta(days=_converted(Scalar("date"), given, path))
        _fill_fields(message, {"year": day.year, "month": day.month, "day": day.day}, path)
    elif descriptor.full_name == "confluent.type.Decimal":
        sign, digits, exponent = Decimal(str(given)).as_tuple()
        whole = int(Decimal((sign, digits, 0)))
        message.value = whole.to_bytes(whole.bit_length() // 8 + 1, signed=True)
        message.precision = len(digits)
        message.scale = -int(exponent)
    else:
        raise misfit(given, path, "an object")


def _scalar(field: _Descriptor, given: _Json, path: str) -> object:
    if field.enum_type is not None:
        symbols = field.enum_type.values_by_name
        if str(given) in symbols:
            return symbols[str(given)].number
        if not str(given).removeprefix("-").isdigit():
            raise misfit(given, path, f"the enum of {', '.join(symbols)}")
        return int(given)
    if field.type == field.TYPE_STRING:
        return _converted(STRING, given, path)
    return _converted(SCALARS.get(field.cpp_type, Scalar("bytes")), given, path)


def _converted(scalar: Scalar, given: _Json, path: str) -> _Json:
    return raw_value(scalar, given, path, is_nullable=False)
