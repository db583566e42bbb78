"""Converts the keys and values of records from the formats of a schema registry to JSON."""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from exactlog.client.registry import RegistryClient
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.core.schemas.framing import id_header
from exactlog.schemas.values.lookup import HttpLookup
from exactlog.schemas.values.resolver import Resolver, has_schema_id
from exactlog.schemas.values.writers import decode_to_json
from exactlog.type_preparation import prepared

_WARNINGS_MAX: Final = 10


class RecordDecoding:
    """Replaces each key and value that has a schema id by its JSON. One that cannot be decoded stays as it is."""

    def __init__(self, client: RegistryClient, warn: Callable[[str], None]) -> None:
        self._resolver = Resolver(HttpLookup(client).find)
        self._warn = warn
        self._failure_count = 0

    def decoded(self, topic_partition: TopicPartition, record: Record) -> Record:
        """Raises the registry's errors, because they do not mean that the record is corrupt."""
        parts = {"key": record.key, "value": record.value}
        for part, content in parts.items():
            header = id_header(record.headers, is_key=part == "key")
            if content is None or not has_schema_id(content, header):
                continue
            try:
                framed, payload = self._resolver.open(content, header)
                text = decode_to_json(framed.writer, payload)
                parts[part] = msgspec.json.decode(text, type=prepared(str)).encode() if text.startswith(b'"') else text
            except DecodeError as error:
                self._failure_count += 1
                if self._failure_count <= _WARNINGS_MAX:
                    last = "; further ones are not reported" * (self._failure_count == _WARNINGS_MAX)
                    self._warn(
                        f"the {part} at offset {record.offset} of {topic_partition} is not decoded: {error}{last}"
                    )
        return replace(record, **parts)
