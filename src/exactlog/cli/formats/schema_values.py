"""Converts the keys and values of records between JSON and the formats of a schema registry."""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from exactlog.cli.errors import InvalidUsageError
from exactlog.client.registry import RegistryClient
from exactlog.core.model.errors import DecodeError, EncodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record
from exactlog.core.schemas.framing import KEY_ID_HEADER, VALUE_ID_HEADER, id_header
from exactlog.schemas.values.avro_encoder import AvroEncoder
from exactlog.schemas.values.lookup import HttpLookup
from exactlog.schemas.values.registration import latest, register
from exactlog.schemas.values.resolver import Resolver, has_schema_id
from exactlog.schemas.values.writers import decode_to_json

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
                parts[part] = msgspec.json.decode(text, type=str).encode() if text.startswith(b'"') else text
            except DecodeError as error:
                self._failure_count += 1
                if self._failure_count <= _WARNINGS_MAX:
                    last = "; further ones are not reported" * (self._failure_count == _WARNINGS_MAX)
                    self._warn(
                        f"the {part} at offset {record.offset} of {topic_partition} is not decoded: {error}{last}"
                    )
        return replace(record, **parts)


class RecordEncoding(msgspec.Struct, frozen=True):
    """Encodes the JSON of values, and optionally of keys, as Avro."""

    value: AvroEncoder
    key: AvroEncoder | None = None

    def encoded(self, record: NewRecord, *, line: int, is_json: bool) -> NewRecord:
        """A null stays null. `is_json` says that even a single string is quoted. Raises `InvalidUsageError`."""
        parts, stale = {}, set()
        for part, encoder, content in (("key", self.key, record.key), ("value", self.value, record.value)):
            if encoder is not None and content is not None:
                stale.add(KEY_ID_HEADER if part == "key" else VALUE_ID_HEADER)  # It would hide the new prefix.
                try:
                    parts[part] = encoder.encode(content, is_json=is_json and part == "value")
                except EncodeError as error:
                    raise InvalidUsageError(f"the {part} on line {line} does not fit its schema: {error}") from error
        return replace(record, headers=tuple(each for each in record.headers if each[0] not in stale), **parts)


def encoder_for(client: RegistryClient, topic: str, part: str, schema: str | None) -> AvroEncoder:
    """Register a schema for a topic's keys or values. Without one, use the latest version of their subject."""
    subject = f"{topic}-{part}"
    if schema is None:
        return latest(client, subject, hint=f"Give an Avro schema with --{part}-schema FILE.").encoder()
    return register(client, subject, schema).encoder()
