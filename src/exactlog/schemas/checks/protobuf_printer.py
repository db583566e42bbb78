"""Prints a `FileDescriptorProto` as `.proto` text, which Java clients and people need.

Records name their message by its position, so the text keeps the order of messages. That includes the nested types that
protoc generates for maps and groups.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

from google.protobuf import descriptor_pb2, message_factory, text_encoding, text_format
from google.protobuf.descriptor_pb2 import DescriptorProto, EnumDescriptorProto, ServiceDescriptorProto
from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pool import DescriptorPool

from exactlog.schemas.checks.protobuf_compiler import Compiled

_LABELS: Final = {
    Field.LABEL_OPTIONAL: "optional ",
    Field.LABEL_REQUIRED: "required ",
    Field.LABEL_REPEATED: "repeated ",
}


def print_file(compiled: Compiled) -> str:
    return "\n".join(_Printer(compiled).lines()) + "\n"


def type_name(field: Field) -> str:
    """Return a field's type as `.proto` text spells it."""
    return str(field.type_name or Field.Type.Name(field.type).removeprefix("TYPE_").lower())


def default_json_name(name: str) -> str:
    first, *rest = name.split("_")
    return first + "".join(each[:1].upper() + each[1:] for each in rest)


def with_extensions(message: Any, pool: DescriptorPool) -> Any:  # noqa: ANN401  a class of the pool
    """Parse a message of `descriptor.proto` again, so that the custom options of `pool` are known fields."""
    kind = message_factory.GetMessageClass(pool.FindMessageTypeByName(message.DESCRIPTOR.full_name))
    return kind.FromString(message.SerializeToString())


class _Printer:
    def __init__(self, compiled: Compiled) -> None:
        self._file = compiled.file
        self._pool = compiled.pool
        self._syntax = compiled.file.syntax or "proto2"

    def lines(self) -> Iterator[str]:
        file = self._file
        if self._syntax == "editions":
            yield f'edition = "{descriptor_pb2.Edition.Name(file.edition).removeprefix("EDITION_")}";'
        else:
            yield f'syntax = "{self._syntax}";'
        if file.package:
            yield f"package {file.package};"
        yield from [""] * bool(file.dependency)
        for index, name in enumerate(file.dependency):
            kind = "public " if index in file.public_dependency else "weak " if index in file.weak_dependency else ""
            yield f"import {kind}{_quoted(name)};"
        yield from self._statements(file.options)
        for blocks in (
            map(self._message, file.message_type),
            map(self._enum, file.enum_type),
            map(self._extension, file.extension),
            map(self._service, file.service),
        ):
            for block in blocks:
                yield from ("", *block)

    def _message(self, message: DescriptorProto) -> Iterator[str]:
        return _block(f"message {message.name}", self._members(message))

    def _members(self, message: DescriptorProto) -> Iterator[str]:
        yield from self._statements(message.options)
        nested = list(message.nested_type)
        generated = {kind.name for field in message.field if (kind := self._generated_type(field, message))}
        for fields in _declarations(message):
            for own in filter(None, (self._generated_type(field, message) for field in fields)):
                while own in nested and (earlier := nested.pop(0)) != own:
                    yield from () if earlier.name in generated else self._message(earlier)
            lines = [line for field in fields for line in self._field(field, message)]
            if _is_in_oneof(fields[0]):
                oneof = message.oneof_decl[fields[0].oneof_index]
                yield from _block(f"oneof {oneof.name}", [*self._statements(oneof.options), *lines])
            else:
                yield from lines
        for each in nested:
            yield from () if each.name in generated else self._message(each)
        for enum in message.enum_type:
            yield from self._enum(enum)
        for extension in message.extension:
            yield from self._extension(extension)
        for allowed in message.extension_range:
            yield f"extensions {_range(allowed.start, allowed.end - 1)}{_bracketed(self._options(allowed.options))};"
        yield from self._reserved(
            [(each.start, each.end - 1) for each in message.reserved_range], message.reserved_name
        )

    def _generated_type(self, field: Field, message: DescriptorProto) -> DescriptorProto | None:
        """Return the nested type that the declaration of a map or a group defines."""
        name = field.type_name.rpartition(".")[2]
        found = next((each for each in message.nested_type if each.name == name), None)
        is_own = found is not None and f".{field.type_name}".endswith(f".{message.name}.{name}")
        return found if found and is_own and (found.options.map_entry or field.type == Field.TYPE_GROUP) else None

    def _field(self, field: Field, message: DescriptorProto) -> Iterator[str]:
        options = self._options(field.options)
        if field.HasField("default_value"):
            text = field.default_value
            default = {Field.TYPE_STRING: _quoted(text), Field.TYPE_BYTES: f'"{text}"'}.get(field.type, text)
            options.insert(0, f"default = {default}")
        if field.HasField("json_name") and field.json_name != default_json_name(field.name):
            options.insert(0, f"json_name = {_quoted(field.json_name)}")
        is_labeled = field.label == Field.LABEL_REPEATED or field.proto3_optional or self._syntax == "proto2"
        label = _LABELS[field.label] if is_labeled and not _is_in_oneof(field) else ""
        end, own = f"= {field.number}{_bracketed(options)}", self._generated_type(field, message)
        if own is None:
            yield f"{label}{type_name(field)} {field.name} {end};"
        elif own.options.map_entry:
            yield f"map<{', '.join(map(type_name, own.field))}> {field.name} {end};"
        else:
            yield from _block(f"{label}group {own.name} {end}", self._members(own))

    def _extension(self, field: Field) -> Iterator[str]:
        return _block(f"extend {field.extendee}", self._field(field, DescriptorProto()))

    def _enum(self, enum: EnumDescriptorProto) -> Iterator[str]:
        values = [f"{each.name} = {each.number}{_bracketed(self._options(each.options))};" for each in enum.value]
        reserved = self._reserved([(each.start, each.end) for each in enum.reserved_range], enum.reserved_name)
        return _block(f"enum {enum.name}", [*self._statements(enum.options), *values, *reserved])

    def _service(self, service: ServiceDescriptorProto) -> Iterator[str]:
        lines = self._statements(service.options)
        for each in service.method:
            request = "stream " * each.client_streaming + each.input_type
            head = f"rpc {each.name}({request}) returns ({'stream ' * each.server_streaming}{each.output_type})"
            lines += _block(head, self._statements(each.options)) if each.HasField("options") else [f"{head};"]
        return _block(f"service {service.name}", lines)

    def _reserved(self, ranges: Sequence[tuple[int, int]], names: Sequence[str]) -> Iterator[str]:
        if ranges:
            yield f"reserved {', '.join(_range(*each) for each in ranges)};"
        if names:
            yield f"reserved {', '.join(names if self._syntax == 'editions' else map(_quoted, names))};"

    def _statements(self, options: object) -> list[str]:
        return [f"option {each};" for each in self._options(options)]

    def _options(self, options: object) -> list[str]:
        printed = []
        for field, value in with_extensions(options, self._pool).ListFields():
            name = f"(.{field.full_name})" if field.is_extension else field.name
            printed += [f"{name} = {_literal(field, each)}" for each in (value if field.is_repeated else [value])]
        return printed


def _declarations(message: DescriptorProto) -> list[list[Field]]:
    """Group the fields of each oneof. Every other field is a group of its own."""
    groups: dict[object, list[Field]] = {}
    for field in message.field:
        groups.setdefault(field.oneof_index if _is_in_oneof(field) else field.name, []).append(field)
    return list(groups.values())


def _is_in_oneof(field: Field) -> bool:
    return field.HasField("oneof_index") and not field.proto3_optional


def _literal(field: Any, value: Any) -> str:  # noqa: ANN401  a field's descriptor and its value
    if field.message_type is not None:
        return f"{{ {text_format.MessageToString(value, as_one_line=True)} }}"
    if field.enum_type is not None and value in field.enum_type.values_by_number:
        return str(field.enum_type.values_by_number[value].name)
    return _quoted(value) if isinstance(value, str | bytes) else str(value).lower()


def _quoted(value: str | bytes) -> str:
    return f'"{text_encoding.CEscape(value.encode() if isinstance(value, str) else value, as_utf8=False)}"'


def _range(first: int, last: int) -> str:
    return str(first) if first == last else f"{first} to {last}"


def _bracketed(options: Sequence[str]) -> str:
    return f" [{', '.join(options)}]" if options else ""


def _block(head: str, lines: Iterable[str]) -> Iterator[str]:
    yield f"{head} {{"
    yield from (f"  {line}" for line in lines)
    yield "}"
