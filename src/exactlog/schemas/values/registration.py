"""Gets the encoder of a subject from a registry."""

from collections.abc import Callable
from functools import partial
from typing import Protocol

from msgspec import Struct

from exactlog.client.registry import RegistryClient, quote_subject
from exactlog.core.model.errors import ConfigError, NotFoundError
from exactlog.core.schemas.schemas_format import Schema, SchemaType
from exactlog.core.schemas.state import Source
from exactlog.extras import install_hint
from exactlog.schemas.values.avro_encoder import AvroEncoder
from exactlog.schemas.values.json_encoder import JsonEncoder
from exactlog.schemas.values.lookup import HttpLookup
from exactlog.schemas.values.resolver import Resolver, WriterName
from exactlog.schemas.values.writers import AvroWriter

Validate = Callable[[Source, bytes], list[str]]


class Encoder(Protocol):
    def encode(self, text: bytes, *, is_json: bool = False) -> bytes:
        """Encode JSON. Unless `is_json`, a schema that is one scalar takes it without quotes. Raises `EncodeError`."""


def _validate_here(source: Source, value: bytes) -> list[str]:
    try:
        from exactlog.schemas.checks.json_validation import validate  # noqa: PLC0415  optional dependency
    except ImportError as error:
        message = f"JSON Schema values need the package {error.name}, which is not installed"
        raise ConfigError(message, hint=install_hint("registry")) from error
    return validate(source, value)


class RegisteredSchema(Struct, frozen=True):
    """A schema and its id. It can be sent to another process, which then needs no registry."""

    id: int
    source: Source

    def encoder(self, validate: Validate = _validate_here) -> Encoder:
        """Return the encoder of the schema's format. `validate` checks JSON. Raises `UnsupportedSchemaError`."""
        writer = Resolver(lambda _: self.source).writer(WriterName(self.id))
        if isinstance(writer, AvroWriter):
            return AvroEncoder(self.id, writer)
        if writer.format == "JSON":
            return JsonEncoder(self.id, writer.type, partial(validate, self.source))
        from exactlog.schemas.values.protobuf_encoder import ProtobufEncoder  # noqa: PLC0415  optional dependency
        from exactlog.schemas.values.protobuf_writer import ProtobufWriter  # noqa: PLC0415

        assert isinstance(writer, ProtobufWriter)
        return ProtobufEncoder(self.id, writer.descriptor.file)


def register(client: RegistryClient, subject: str, text: str, kind: SchemaType = "AVRO") -> RegisteredSchema:
    """Register a schema, unless the subject has it already. Raises the errors of `RegistryClient.request`."""
    body = {"schema": text}
    if kind != "AVRO":  # the oldest registries reject the field
        body["schemaType"] = kind
    response = client.request("POST", f"/subjects/{quote_subject(subject)}/versions", body)
    return RegisteredSchema(int(response["id"]), Source(Schema(text, kind)))


def latest(client: RegistryClient, subject: str, *, hint: str) -> RegisteredSchema:
    """Return the latest version of a subject. Raises `NotFoundError` with the hint if it has none."""
    lookup = HttpLookup(client)
    for schema_id in lookup.ids_of(subject, count=1):
        if (source := lookup.find(schema_id)) is not None:
            return RegisteredSchema(schema_id, source)
    raise NotFoundError(f"the schema registry at {client.url} has no subject {subject}", hint=hint)
