"""Finds schemas by id, GUID or subject: in a registry over HTTP, or in the records of the topic `_schemas`."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import cached_property
from typing import Final, Protocol

import msgspec

from exactlog.client.registry import RegistryClient, RegistryError, quote_subject
from exactlog.core.model.errors import DecodeError
from exactlog.core.schemas.framing import SchemaKey
from exactlog.core.schemas.limits import ID_MAX, REFERENCES_MAX
from exactlog.core.schemas.schemas_format import Reference, Schema, SchemaType
from exactlog.core.schemas.state import RegistryState, Source
from exactlog.schemas.values.value_types import UnsupportedSchemaError
from exactlog.type_preparation import prepared

VERSIONS_MAX: Final = 100
"""How many of a subject's newest versions are listed."""
_NO_SUBJECT: Final = 40401
_NO_SCHEMA: Final = 40403


class SchemaLookup(Protocol):
    """A failure to look is always an error. None and an empty list mean that there is definitely no such schema."""

    def find(self, key: SchemaKey) -> Source | None:
        """Return a schema and its references. A Protobuf schema is `.proto` text or a descriptor in base64."""

    def ids_of(self, subject: str) -> list[int]:
        """Return the ids of a subject's versions, newest first."""


class _Response(msgspec.Struct, rename="camel"):
    schema: str
    schema_type: SchemaType | None = None
    references: tuple[Reference, ...] | None = None


class HttpLookup:
    """Its methods raise `RegistryError` and `RegistryUnavailableError`."""

    def __init__(self, client: RegistryClient) -> None:
        self._client = client

    def find(self, key: SchemaKey) -> Source | None:
        if isinstance(key, int) and key > ID_MAX:
            return None
        path = f"/schemas/ids/{key}" if isinstance(key, int) else f"/schemas/guids/{key}"
        try:
            schema = self._get(path)
        except RegistryError as error:
            if error.error_code == _NO_SCHEMA:
                return None
            raise
        if schema.type == "PROTOBUF":
            with suppress(RegistryError):  # Not every registry has this format. The text is then compiled.
                return self._source(self._get(f"{path}?format=serialized"), "&format=serialized")
        return self._source(schema, "")

    def ids_of(self, subject: str, *, count: int = VERSIONS_MAX) -> list[int]:
        path = f"/subjects/{quote_subject(subject)}/versions"
        try:
            numbers = sorted(self._client.request("GET", path), reverse=True)[:count]
        except RegistryError as error:
            if error.error_code == _NO_SUBJECT:
                return []
            raise
        return [int(self._client.request("GET", f"{path}/{number}?deleted=true")["id"]) for number in numbers]

    def _source(self, schema: Schema, query: str) -> Source:
        imports: list[tuple[str, Schema]] = []
        seen: set[Reference] = set()

        def collect(references: Iterable[Reference]) -> None:
            for each in (each for each in references if each not in seen):
                seen.add(each)
                if len(seen) > REFERENCES_MAX:
                    raise UnsupportedSchemaError(f"a schema refers to more than {REFERENCES_MAX} others")
                path = f"/subjects/{quote_subject(each.subject)}/versions/{each.version}?deleted=true{query}"
                found = self._get(path)
                collect(found.references)
                imports.append((each.name, found))

        collect(schema.references)
        return Source(schema, tuple(imports))

    def _get(self, path: str) -> Schema:
        try:
            found = msgspec.convert(self._client.request("GET", path), prepared(_Response))
        except msgspec.ValidationError as error:
            raise RegistryError(f"the response of {self._client.url}{path} is not a schema: {error}") from error
        return Schema(found.schema, found.schema_type or "AVRO", found.references or ())


class StoredLookup:
    """Replays the keys and values of `_schemas` on first use. It skips a malformed record, as the registry does."""

    def __init__(self, read_records: Callable[[], Iterable[tuple[bytes | None, bytes | None]]]) -> None:
        self._read_records = read_records

    def find(self, key: SchemaKey) -> Source | None:
        return source_in(self._state, key)

    def ids_of(self, subject: str) -> list[int]:
        return [each.id for each in reversed(self._state.versions(subject)[-VERSIONS_MAX:])]

    @cached_property
    def _state(self) -> RegistryState:
        state = RegistryState()
        for key, value in self._read_records():
            with suppress(DecodeError):
                state.apply(key, value)
        return state


def source_in(state: RegistryState, key: SchemaKey) -> Source | None:
    schema = state.by_id(key) if isinstance(key, int) else state.by_guid(key)
    return None if schema is None else state.source(schema)
