"""Adapts the `.proto` text of Confluent's Java tools to protoc, which is stricter than their parser.

They use Confluent's options without importing them, and spell a map as a nested message with the option `map_entry`.
protoc forbids that option, so a reserved name stands in for it until the text is compiled.
"""

import re
from collections.abc import Iterable
from typing import Final

from google.protobuf.descriptor_pb2 import DescriptorProto

from exactlog.core.schemas.subjects import PROTO_PROSE

_META_FILE: Final = "confluent/meta.proto"
_META_OPTION: Final = re.compile(r"\(\s*\.?confluent\.\w+_meta\s*\)")
_MAP_OPTION: Final = re.compile(rf"{PROTO_PROSE.pattern}|(?P<option>\boption\s+map_entry\s*=\s*true\b)", re.DOTALL)
_MAP_MARK: Final = "exactlog_map_entry"


def for_protoc(text: str) -> str:
    """Return text that protoc accepts, with the same line numbers. Pass its messages to `restore_maps`."""
    has_import = any(each[1:-1] == _META_FILE for each in PROTO_PROSE.findall(text))
    if not has_import and _META_OPTION.search(PROTO_PROSE.sub(" ", text)):
        text += f'\nimport "{_META_FILE}";'
    return _MAP_OPTION.sub(_mark_map, text)


def _mark_map(match: re.Match[str]) -> str:
    if match["option"] is None:
        return match[0]
    return f'reserved "{_MAP_MARK}"' + "\n" * match[0].count("\n")


def restore_maps(messages: Iterable[DescriptorProto]) -> None:
    """Turn the marked messages into the entries that protoc generates for `map<K, V>`."""
    for message in messages:
        restore_maps(message.nested_type)
        if _MAP_MARK in message.reserved_name:
            message.reserved_name.remove(_MAP_MARK)
            message.options.map_entry = True
            message.ClearField("oneof_decl")  # some tools label the key and the value `optional`
            for field in message.field:
                field.ClearField("oneof_index")
                field.ClearField("proto3_optional")
