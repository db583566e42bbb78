"""Finds the schema that a key or value was written with."""

import time
from base64 import b64decode
from collections.abc import Callable
from contextlib import closing, suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Final, NamedTuple

from exactlog.core.model.errors import ConfigError, DecodeError
from exactlog.core.schemas.framing import SchemaKey, read_message_indexes, read_schema_key
from exactlog.core.schemas.state import Source
from exactlog.extras import install_hint
from exactlog.schemas.values.avro_schema import AvroSchema
from exactlog.schemas.values.json_schema import json_schema_type
from exactlog.schemas.values.value_types import UnsupportedSchemaError
from exactlog.schemas.values.writers import AvroWriter, JsonWriter, Writer

if TYPE_CHECKING:
    from exactlog.schemas.values.protobuf_writer import ProtobufFile

_CACHED_MAX: Final = 256
_KEYS_MAX: Final = 10_000
_UNKNOWN_S: Final = 5.0  # Any binary value may start with a zero byte, so unknown ids are remembered too, but briefly.


class UnknownIdError(DecodeError):
    """The registry has no schema with the id that a key or value names."""


class WriterName(NamedTuple):
    """A schema, and for Protobuf the indexes of a message in it."""

    key: SchemaKey
    indexes: tuple[int, ...] = (0,)


class Framed(NamedTuple):
    """The schema of a key or value. `frame` is the prefix or the header that names it."""

    name: WriterName
    writer: Writer
    frame: bytes


class Resolver:
    """Caches the schemas that `find` returns. Its methods pass on the errors of `find`.

    They also raise `UnsupportedSchemaError` for a schema that cannot be parsed, which is not the fault of one value.
    """

    def __init__(self, find: Callable[[SchemaKey], Source | None]) -> None:
        self._find = find
        self._sources: dict[SchemaKey, tuple[Source | None, float]] = {}

    def locate(self, content: bytes, header: bytes | None) -> Framed:
        """Read the id of a key or value that has this id header. Raises `DecodeError`."""
        frame = content if header is None else header
        found = read_schema_key(frame) if has_schema_id(content, header) else None
        if found is None:
            raise DecodeError("it has no schema id" if header is None else "its schema id header is malformed")
        key, end = found
        name = WriterName(key)
        if self._source(key).schema.type == "PROTOBUF":
            indexes, end = read_message_indexes(frame, end)
            name = WriterName(key, indexes)
        return Framed(name, self.writer(name), frame[:end])

    def open(self, content: bytes, header: bytes | None) -> tuple[Framed, bytes]:
        """Return the schema and the payload of a key or value. Raises `DecodeError`."""
        framed = self.locate(content, header)
        return framed, content[len(framed.frame) :] if header is None else content

    def writer(self, name: WriterName) -> Writer:
        """Raises `DecodeError` if there is no such schema or message."""
        try:
            return _writer(self._source(name.key), name.indexes)
        except UnsupportedSchemaError as error:
            raise UnsupportedSchemaError(f"schema {name.key} cannot be used: {error}", hint=error.hint) from error

    def _source(self, key: SchemaKey) -> Source:
        source, expiry = self._sources.get(key, (None, 0.0))
        if source is None and time.monotonic() >= expiry:
            if len(self._sources) >= _KEYS_MAX:
                self._sources.clear()
            source = self._find(key)
            self._sources[key] = source, time.monotonic() + _UNKNOWN_S
        if source is None:
            raise UnknownIdError(f"the registry has no schema {key}")
        return source


def has_schema_id(content: bytes, header: bytes | None) -> bool:
    """Return whether a key or value claims to have a schema. JSON and text never start with a zero byte."""
    return header is not None or content.startswith(b"\0")


@lru_cache(maxsize=_CACHED_MAX)
def _writer(source: Source, indexes: tuple[int, ...]) -> Writer:
    schema = source.schema
    if schema.type == "JSON":
        return JsonWriter(json_schema_type(schema.text, {name: each.text for name, each in source.imports}))
    try:
        if schema.type == "AVRO":
            return AvroWriter(AvroSchema(schema.text, (each.text for _, each in source.imports)))
        return _protobuf_file(source).writer(indexes)
    except ImportError as error:
        raise ConfigError(
            f"{schema.type.capitalize()} values need the package {error.name}, which is not installed",
            hint=install_hint("registry"),
        ) from error


@lru_cache(maxsize=_CACHED_MAX)
def _protobuf_file(source: Source) -> "ProtobufFile":
    from exactlog.schemas.checks.checker import SchemaChecker  # noqa: PLC0415  only Protobuf needs these
    from exactlog.schemas.checks.protobuf_builtins import builtin_file  # noqa: PLC0415
    from exactlog.schemas.values.protobuf_writer import ProtobufFile  # noqa: PLC0415

    with closing(SchemaChecker()) as checker:

        def descriptor(each: Source) -> bytes:
            with suppress(ValueError):  # The text of a `.proto` file is never base64.
                return b64decode(each.schema.text, validate=True)
            return checker.descriptor(each)

        imports = source.imports
        named = {name: descriptor(Source(each, imports[:index])) for index, (name, each) in enumerate(imports)}
        return ProtobufFile(descriptor(source), named, builtin_file)
