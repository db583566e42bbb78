"""The Protobuf files that clients import without registering them: Google's types and Confluent's."""

import importlib
import re
from functools import cache
from typing import Final

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field
from google.protobuf.descriptor_pb2 import FileDescriptorProto

_GOOGLE: Final = re.compile(r"(google/(?:protobuf|type)/[a-z_]+)\.proto")
_META_NUMBER: Final = 1088
_META_TARGETS: Final = {
    "file_meta": "File",
    "message_meta": "Message",
    "field_meta": "Field",
    "enum_meta": "Enum",
    "enum_value_meta": "EnumValue",
}
_TYPES: Final = {
    "confluent/type/decimal.proto": (
        "Decimal",
        {"value": Field.TYPE_BYTES, "precision": Field.TYPE_UINT32, "scale": Field.TYPE_INT32},
    ),
    "confluent/type/variant.proto": ("Variant", {"metadata": Field.TYPE_BYTES, "value": Field.TYPE_BYTES}),
}


def builtin_file(name: str) -> FileDescriptorProto | None:
    """Return a built-in file by its import path, or None if there is no such file."""
    if match := _GOOGLE.fullmatch(name):
        try:
            module = importlib.import_module(f"{match[1].replace('/', '.')}_pb2")
        except ModuleNotFoundError:
            return None
        return FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
    if name == "confluent/meta.proto":
        return FileDescriptorProto.FromString(_meta())
    if name == "confluent/types/decimal.proto":  # an older path of the same type
        current = "confluent/type/decimal.proto"
        return FileDescriptorProto(name=name, syntax="proto3", dependency=[current], public_dependency=[0])
    if name not in _TYPES:
        return None
    file = FileDescriptorProto(name=name, package="confluent.type", syntax="proto3")
    message = file.message_type.add(name=_TYPES[name][0])
    for number, (field, kind) in enumerate(_TYPES[name][1].items(), 1):
        message.field.add(name=field, number=number, type=kind, label=Field.LABEL_OPTIONAL)
    return file


@cache
def _meta() -> bytes:
    """Build the file of the options in which Confluent's tools keep documentation and parameters."""
    file = FileDescriptorProto(name="confluent/meta.proto", package="confluent", syntax="proto3")
    file.dependency.append("google/protobuf/descriptor.proto")
    meta, rule = file.message_type.add(name="Meta"), file.message_type.add(name="Rule")
    entry = meta.nested_type.add(name="ParamsEntry")
    entry.options.map_entry = True
    for message, names in ((meta, "doc params tags rules"), (rule, "name doc expr sql"), (entry, "key value")):
        for number, name in enumerate(names.split(), 1):
            message.field.add(name=name, number=number, type=Field.TYPE_STRING, label=Field.LABEL_OPTIONAL)
    for index, type_name in ((1, ".confluent.Meta.ParamsEntry"), (2, ""), (3, ".confluent.Rule")):
        meta.field[index].label = Field.LABEL_REPEATED
        if type_name:
            meta.field[index].type, meta.field[index].type_name = Field.TYPE_MESSAGE, type_name
    for name, target in _META_TARGETS.items():
        file.extension.add(
            name=name,
            number=_META_NUMBER,
            label=Field.LABEL_OPTIONAL,
            type=Field.TYPE_MESSAGE,
            type_name=".confluent.Meta",
            extendee=f".google.protobuf.{target}Options",
        )
    return bytes(file.SerializeToString())
