"""Gets the Avro encoder of a subject from a registry."""

from msgspec import Struct

from exactlog.client.registry import RegistryClient, quote_subject
from exactlog.core.model.errors import NotFoundError
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.values.avro_encoder import AvroEncoder
from exactlog.schemas.values.lookup import HttpLookup
from exactlog.schemas.values.resolver import Resolver, WriterName
from exactlog.schemas.values.value_types import UnsupportedSchemaError
from exactlog.schemas.values.writers import AvroWriter


class RegisteredSchema(Struct, frozen=True):
    """An Avro schema and its id. It can be sent to another process, which then needs no registry."""

    id: int
    source: Source

    def encoder(self) -> AvroEncoder:
        """Raises `UnsupportedSchemaError` unless this is a usable Avro schema."""
        if self.source.schema.type != "AVRO":
            raise UnsupportedSchemaError(
                f"schema {self.id} has the type {self.source.schema.type}, but exactlog writes only Avro",
                hint="Write these records with one of Confluent's serializers.",
            )
        writer = Resolver(lambda _: self.source).writer(WriterName(self.id))
        assert isinstance(writer, AvroWriter)
        return AvroEncoder(self.id, writer)


def register(client: RegistryClient, subject: str, text: str) -> RegisteredSchema:
    """Register an Avro schema, unless the subject has it already. Raises the errors of `RegistryClient.request`."""
    response = client.request("POST", f"/subjects/{quote_subject(subject)}/versions", {"schema": text})
    return RegisteredSchema(int(response["id"]), Source(Schema(text)))


def latest(client: RegistryClient, subject: str, *, hint: str) -> RegisteredSchema:
    """Return the latest version of a subject. Raises `NotFoundError` with the hint if it has none."""
    lookup = HttpLookup(client)
    for schema_id in lookup.ids_of(subject, count=1):
        if (source := lookup.find(schema_id)) is not None:
            return RegisteredSchema(schema_id, source)
    raise NotFoundError(f"the schema registry at {client.url} has no subject {subject}", hint=hint)
