"""Parses Protobuf schemas, and compares them. Messages are matched by name, and fields by number."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from msgspec.structs import replace

from exactlog.core.schemas.limits import SCHEMA_BYTES_MAX
from exactlog.core.schemas.rejections import RejectedError
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks.protobuf_compiler import FILE_NAME, Compiled, compile_source, decode_descriptor
from exactlog.schemas.checks.protobuf_printer import default_json_name, print_file, with_extensions
from exactlog.schemas.checks.roles import Roles

_ENCODINGS: Final = (
    {"int32", "int64", "uint32", "uint64", "bool", "enum"},
    {"sint32", "sint64"},
    {"string", "bytes"},
    {"fixed32", "sfixed32"},
    {"fixed64", "sfixed64"},
)
"""The types of each set can read each other."""


def parse(source: Source, *, is_strict: bool) -> tuple[str, bytes]:
    """Return the text to store, and a canonical form. A descriptor is stored as text if that compiles to the same."""
    compiled, text = compile_source(source), source.schema.text
    canonical = _canonical(compiled)
    if is_strict and decode_descriptor(text) is not None:
        printed = print_file(compiled)
        with suppress(RejectedError):  # registries and clients read the descriptor too
            again = compile_source(replace(source, schema=replace(source.schema, text=printed)))
            if _canonical(again) == canonical and len(printed) <= SCHEMA_BYTES_MAX:
                text = printed
    return text, canonical


def describe(source: Source) -> bytes:
    """Return the schema as a serialized `FileDescriptorProto`."""
    return bytes(compile_source(source).file.SerializeToString())


def compare(reader: Source, writer: Source, roles: Roles) -> list[str]:
    """Return the reasons why `reader` cannot read the data of `writer`."""
    own, other = compile_source(reader), compile_source(writer)
    if own.file.package != other.file.package:
        packages = (
            f"'{own.file.package}' in the {roles.reader} schema, and '{other.file.package}' in the {roles.writer}"
        )
        return [f"The package is {packages} one"]
    comparison = _Comparison(roles)
    messages = (each.pool.FindFileByName(FILE_NAME).message_types_by_name.values() for each in (own, other))
    return list(comparison.check_messages(*messages))


class _Comparison:
    def __init__(self, roles: Roles) -> None:
        self._roles = roles
        self._seen: set[tuple[str, str]] = set()

    def check_messages(self, readers: Iterable[Descriptor], writers: Iterable[Descriptor]) -> Iterator[str]:
        by_name = {each.name: each for each in readers}
        for writer in writers:
            if _is_map_entry(writer):  # it is compared as the type of its field
                continue
            if (reader := by_name.get(writer.name)) is None:
                yield f"The message {writer.full_name} is missing from the {self._roles.reader} schema"
            else:
                yield from self._check_fields(reader, writer)
                yield from self.check_messages(reader.nested_types, writer.nested_types)

    def _check_fields(self, reader: Descriptor, writer: Descriptor) -> Iterator[str]:
        if (pair := (reader.full_name, writer.full_name)) in self._seen:
            return
        self._seen.add(pair)
        roles = self._roles
        for field in reader.fields:
            if (written := writer.fields_by_number.get(field.number)) is not None:
                yield from self._check_field(field, written)
            elif field.is_required:
                yield f"{_named(field)} is required in the {roles.reader} schema, but the {roles.writer} one lacks it"
        for field in writer.fields:
            if field.number not in reader.fields_by_number and (field.is_required or _oneof(field)):
                role = "required" if field.is_required else "in a oneof"
                yield f"{_named(field)} is {role} in the {roles.writer} schema, but the {roles.reader} one lacks it"
        for oneof in reader.oneofs:
            # The writer may set several fields that are not in one of its own oneofs. The reader would keep only one.
            shared = [writer.fields_by_number[f.number] for f in oneof.fields if f.number in writer.fields_by_number]
            if len({_oneof(each) or each.number for each in shared}) > 1:
                names = ", ".join(each.name for each in shared)
                yield (
                    f"The oneof {oneof.full_name} of the {roles.reader} schema has the fields {names}, which the "
                    f"{roles.writer} schema can set together"
                )

    def _check_field(self, reader: FieldDescriptor, writer: FieldDescriptor) -> Iterator[str]:
        kinds = {_kind(reader), _kind(writer)}
        own, other = reader.message_type, writer.message_type
        is_readable = len(kinds) == 1 or any(kinds <= each for each in _ENCODINGS)
        if is_readable and own is not None and other is not None:
            is_readable = own.full_name == other.full_name or (_is_map_entry(own) and _is_map_entry(other))
            yield from self._check_fields(own, other) if is_readable else ()
        # A repeated number is packed, but a repeated string or message has the encoding of a single one.
        is_label_readable = reader.is_repeated == writer.is_repeated or kinds <= {"string", "bytes", "message"}
        if not is_readable or not is_label_readable or (reader.is_required and not writer.is_required):
            yield (
                f"{_named(reader)} is {_declared(reader)} in the {self._roles.reader} schema, which cannot read the "
                f"{self._roles.writer} schema's {_declared(writer)}"
            )


def _kind(field: FieldDescriptor) -> str:
    return str(FieldDescriptorProto.Type.Name(field.type)).removeprefix("TYPE_").lower()


def _declared(field: FieldDescriptor) -> str:
    label = "repeated " if field.is_repeated else "required " if field.is_required else ""
    return label + (_kind(field) if field.message_type is None else field.message_type.full_name)


def _named(field: FieldDescriptor) -> str:
    return f"{field.full_name} (field {field.number})"


def _is_map_entry(message: Descriptor) -> bool:
    return bool(message.GetOptions().map_entry)


def _oneof(field: FieldDescriptor) -> str:
    """Return the name of a field's oneof. That of an `optional` field in proto3 does not count."""
    oneof = field.containing_oneof
    return "" if oneof is None or (len(oneof.fields) == 1 and oneof.name.lstrip("X").startswith("_")) else oneof.name


def _canonical(compiled: Compiled) -> bytes:
    """Serialize a file without the parts that depend on the compiler or on the order of fields and imports."""
    file = FileDescriptorProto()
    file.CopyFrom(compiled.file)
    file.syntax = file.syntax or "proto2"
    imports = sorted(file.dependency)
    for indexes in (file.public_dependency, file.weak_dependency):
        indexes[:] = sorted(imports.index(file.dependency[each]) for each in indexes)
    file.dependency[:] = imports
    _normalize(file.message_type, file.extension)
    content: bytes = with_extensions(file, compiled.pool).SerializeToString(deterministic=True)
    return content


def _normalize(messages: Iterable[DescriptorProto], fields: Iterable[FieldDescriptorProto]) -> None:
    for field in fields:
        if field.json_name == default_json_name(field.name):
            field.ClearField("json_name")
    for message in messages:
        message.field.sort(key=lambda each: each.number)
        _normalize(message.nested_type, [*message.field, *message.extension])
