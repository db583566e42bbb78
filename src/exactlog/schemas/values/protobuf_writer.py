"""Decodes Protobuf messages with the `protobuf` library.

A field that tracks its presence is None if it is unset. Any other has Protobuf's default. A wrapper is its value,
`Timestamp`, `google.type.Date` and `confluent.type.Decimal` are scalars, and `Struct` is JSON.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date
from decimal import Decimal
from functools import cached_property
from operator import attrgetter
from typing import Any, Final

import msgspec
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message, message_factory
from google.protobuf.descriptor import FieldDescriptor

from exactlog.core.model.errors import DecodeError
from exactlog.schemas.values.json_form import BAD_VALUE, EPOCH_DAY
from exactlog.schemas.values.value_types import (
    JSON,
    NANOS,
    STRING,
    Field,
    ListOf,
    MapOf,
    Record,
    Scalar,
    UnsupportedSchemaError,
    ValueType,
)

_Read = Callable[[Any], object]

SCALARS: Final = {
    FieldDescriptor.CPPTYPE_BOOL: Scalar("boolean"),
    FieldDescriptor.CPPTYPE_INT32: Scalar("int"),
    FieldDescriptor.CPPTYPE_UINT32: Scalar("long"),
    FieldDescriptor.CPPTYPE_INT64: Scalar("long"),
    FieldDescriptor.CPPTYPE_UINT64: Scalar("uint64"),
    FieldDescriptor.CPPTYPE_FLOAT: Scalar("float"),
    FieldDescriptor.CPPTYPE_DOUBLE: Scalar("double"),
}
_KNOWN: Final[Mapping[str, tuple[ValueType, _Read]]] = {
    "google.protobuf.Timestamp": (Scalar("timestamp", unit=1), lambda time: time.seconds * NANOS + time.nanos),
    "google.type.Date": (Scalar("date"), lambda day: (date(day.year, day.month, day.day) - EPOCH_DAY).days),
    # Each value has its own scale, so no DECIMAL type is certain to hold them all.
    "confluent.type.Decimal": (STRING, lambda n: str(Decimal(f"{int.from_bytes(n.value, signed=True)}E{-n.scale}"))),
    **{f"google.protobuf.{name}": (JSON, json_format.MessageToDict) for name in ("Struct", "Value", "ListValue")},
}


class ProtobufFile:
    """The messages of one `.proto` file.

    Args:
        descriptor: the file, as a serialized `FileDescriptorProto`.
        imports: the files that it needs, by the names under which they are imported.
        builtin: returns a file that clients do not register, or None.

    Raises:
        UnsupportedSchemaError: a descriptor is invalid, or an import is missing.
    """

    def __init__(self, descriptor: bytes, imports: Mapping[str, bytes], builtin: Callable[[str], Any]) -> None:
        self._pool = descriptor_pool.DescriptorPool()
        self._imports, self._builtin = imports, builtin
        self._added: set[str] = set()
        try:
            self._proto = descriptor_pb2.FileDescriptorProto.FromString(descriptor)
            self._add("<schema>.proto", self._proto)
        except (TypeError, message.DecodeError, RecursionError) as error:
            raise UnsupportedSchemaError(f"the Protobuf schema is not valid: {error}") from error

    def writer(self, indexes: Sequence[int]) -> ProtobufWriter:
        """Return the message that the indexes lead to. Raises `DecodeError`."""
        names, messages = [self._proto.package], self._proto.message_type
        for index in indexes:
            if index >= len(messages):
                raise DecodeError(f"its Protobuf schema has no message at the indexes {list(indexes)}")
            names.append(messages[index].name)
            messages = messages[index].nested_type
        return ProtobufWriter(self._pool.FindMessageTypeByName(".".join(filter(None, names))))

    def _add(self, name: str, proto: Any) -> None:  # noqa: ANN401  the library has no annotations
        self._added.add(name)
        for needed in (each for each in proto.dependency if each not in self._added):
            if needed in self._imports:
                self._add(needed, descriptor_pb2.FileDescriptorProto.FromString(self._imports[needed]))
            elif (found := self._builtin(needed)) is not None:
                self._add(needed, descriptor_pb2.FileDescriptorProto.FromString(found.SerializeToString()))
            else:
                raise UnsupportedSchemaError(f"the Protobuf schema imports {needed}, but has no reference to it")
        proto.name = name
        self._pool.AddSerializedFile(proto.SerializeToString())


class ProtobufWriter:
    """One message type.

    Attributes:
        is_plain: whether it is proto3 with only scalars, enums, lists and plain messages, and without recursion.
    """

    format: Final = "PROTOBUF"

    def __init__(self, descriptor: Any, *, is_tolerant: bool = False) -> None:  # noqa: ANN401  no annotations
        self.descriptor = descriptor
        self._is_tolerant = is_tolerant
        self.is_plain = True
        self._messages: dict[str, tuple[Record, _Read]] = {}
        self._open: set[Record] = set()
        self._parse = message_factory.GetMessageClass(descriptor).FromString
        self.type, self._read = self._message(descriptor)

    def decode(self, payload: bytes) -> object:
        try:
            return self._read(self._parse(payload))
        except (message.DecodeError, json_format.Error, *BAD_VALUE) as error:
            raise DecodeError(f"it is not a valid Protobuf message {self.descriptor.full_name}") from error

    def decode_for_display(self, payload: bytes) -> object:
        return self._tolerant.decode(payload)

    @cached_property
    def _tolerant(self) -> ProtobufWriter:
        return ProtobufWriter(self.descriptor, is_tolerant=True)

    def _guarded(self, value_type: ValueType, read: _Read) -> tuple[ValueType, _Read]:
        """If this writer is tolerant, let a value that cannot be converted become Protobuf's text for it."""

        def read_or_print(found: object) -> object:
            try:
                return read(found)
            except (json_format.Error, *BAD_VALUE):
                text = found.decode(errors="replace") if isinstance(found, bytes) else " ".join(str(found).split())
                return msgspec.Raw(msgspec.json.encode(text))

        return value_type, read_or_print if self._is_tolerant else read

    def _message(self, descriptor: Any) -> tuple[ValueType, _Read]:  # noqa: ANN401
        name = descriptor.full_name
        if name in self._messages:
            record = self._messages[name][0]
            if record in self._open:
                record.is_recursive, self.is_plain = True, False
            return self._messages[name]
        file = descriptor_pb2.FileDescriptorProto.FromString(descriptor.file.serialized_pb)
        self.is_plain &= file.syntax == "proto3" and len(descriptor.fields) > 0
        self.is_plain &= not name.startswith(("google.", "confluent."))
        if name in _KNOWN:
            return self._guarded(*_KNOWN[name])
        if descriptor.file.name == "google/protobuf/wrappers.proto":
            return self._single(descriptor.fields[0])[0], attrgetter("value")
        record, readers = Record(frozenset({name})), list[tuple[str, bool, _Read]]()

        def read(found: Any) -> object:  # noqa: ANN401
            return {
                member: None if has_presence and not found.HasField(member) else convert(getattr(found, member))
                for member, has_presence, convert in readers
            }

        self._messages[name] = record, read
        self._open.add(record)
        for field in descriptor.fields:
            value_type, convert = self._field(field)
            record.fields.append(Field(field.name, value_type, owners=record.names, number=field.number))
            readers.append((field.name, field.has_presence, convert))
        self._open.remove(record)
        return record, read

    def _field(self, field: Any) -> tuple[ValueType, _Read]:  # noqa: ANN401
        if field.containing_oneof is not None and len(field.containing_oneof.fields) > 1:
            self.is_plain = False
        if field.message_type is not None and field.message_type.GetOptions().map_entry:
            self.is_plain = False
            item, read = self._single(field.message_type.fields_by_name["value"])
            return MapOf(item), lambda found: {_key_text(key): read(found[key]) for key in sorted(found)}
        item, read = self._single(field)
        return (ListOf(item), lambda found: _all(read, found)) if field.is_repeated else (item, read)

    def _single(self, field: Any) -> tuple[ValueType, _Read]:  # noqa: ANN401
        if field.message_type is not None:
            return self._message(field.message_type)
        if field.enum_type is not None:
            symbols = tuple((each.number, each.name) for each in field.enum_type.values)
            return Scalar("enum", symbols=symbols, is_open=True), int
        if field.type == FieldDescriptor.TYPE_STRING:
            return self._guarded(STRING, _text)
        return SCALARS.get(field.cpp_type, Scalar("bytes")), lambda found: found


def _all(read: _Read, items: Iterable[object]) -> list[object]:
    return [read(item) for item in items]


def _text(found: str | bytes) -> str:
    return found if isinstance(found, str) else found.decode()  # proto2 returns bytes that are not UTF-8.


def _key_text(key: object) -> str:
    return str(key).lower() if isinstance(key, int) else _text(key)  # type: ignore[arg-type]
