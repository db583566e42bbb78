"""Encodes the JSON of keys and values with the schemas of a registry."""

import msgspec
from msgspec.structs import replace

from exactlog.client.registry import RegistryClient, RegistryError, quote_subject
from exactlog.core.model.errors import EncodeError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import KEY_ID_HEADER, VALUE_ID_HEADER
from exactlog.core.schemas.schema_text import detect_type
from exactlog.core.text.decoding import InputError
from exactlog.schemas.values.registration import Encoder, latest, register


class RecordEncoding(msgspec.Struct, frozen=True):
    """Encodes the JSON of values, and optionally of keys."""

    value: Encoder
    key: Encoder | None = None

    def encoded(self, record: NewRecord, *, line: int, is_json: bool) -> NewRecord:
        """A null stays null. `is_json` says that even a single string is quoted. Raises `InputError`."""
        parts, stale = {}, set()
        for part, encoder, content in (("key", self.key, record.key), ("value", self.value, record.value)):
            if encoder is not None and content is not None:
                stale.add(KEY_ID_HEADER if part == "key" else VALUE_ID_HEADER)  # It would hide the new prefix.
                try:
                    parts[part] = encoder.encode(content, is_json=is_json and part == "value")
                except EncodeError as error:
                    raise InputError(f"the {part} on line {line} does not fit its schema: {error}") from error
        return replace(record, headers=tuple(each for each in record.headers if each[0] not in stale), **parts)


def encoder_for(client: RegistryClient, topic: str, part: str, schema: str | None) -> Encoder:
    """Register a schema for a topic's keys or values. With None or `latest`, use their subject's latest."""
    subject = f"{topic}-{part}"
    if schema is None or schema == "latest":
        return latest(client, subject, hint=f"Give a schema with --{part}-schema FILE.").encoder()
    return register(client, subject, schema, detect_type(schema) or "AVRO").encoder()


def has_key_schema(client: RegistryClient, topic: str) -> bool:
    """Return whether the topic has a subject for its keys that the user may see."""
    try:
        return bool(client.request("GET", f"/subjects/{quote_subject(f'{topic}-key')}/versions"))
    except RegistryError as error:
        if error.status in {403, 404}:
            return False
        raise
