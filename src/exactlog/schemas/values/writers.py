"""The schema that a value was written with, ready to decode payloads."""

from io import BytesIO
from typing import Final, Literal, Protocol

import msgspec

from exactlog.core.model.errors import DecodeError
from exactlog.schemas.values.avro_schema import DEPTH_MAX, AvroSchema
from exactlog.schemas.values.json_form import BAD_VALUE, display_text
from exactlog.schemas.values.value_types import ValueType
from exactlog.type_preparation import prepared

_check_json: Final = msgspec.json.Decoder(prepared(msgspec.Raw)).decode


class Writer(Protocol):
    @property
    def format(self) -> Literal["AVRO", "PROTOBUF", "JSON"]: ...

    @property
    def type(self) -> ValueType: ...

    def decode(self, payload: bytes) -> object:
        """Return the raw value. Raises `DecodeError`."""

    def decode_for_display(self, payload: bytes) -> object:
        """Return a value for `display_text`, even if one field is invalid. Raises `DecodeError`."""


def decode_to_json(writer: Writer, payload: bytes) -> bytes:
    """Return the JSON of a payload. Raises `DecodeError`."""
    value = writer.decode_for_display(payload)
    try:
        return payload if writer.format == "JSON" else display_text(writer.type, value)
    except BAD_VALUE as error:
        raise DecodeError(f"it cannot be shown as JSON: {error}") from error


class AvroWriter:
    """Decodes with fastavro."""

    format: Final = "AVRO"

    def __init__(self, schema: AvroSchema) -> None:
        import fastavro  # noqa: PLC0415  optional dependency

        self.schema = schema
        self.type = schema.type
        self.parsed = fastavro.parse_schema(schema.plain)  # type: ignore[arg-type]
        self._read = fastavro.schemaless_reader

    def decode(self, payload: bytes) -> object:
        return self._decode(payload, "strict")

    def decode_for_display(self, payload: bytes) -> object:
        return self._decode(payload, "replace")

    def _decode(self, payload: bytes, unicode_errors: str) -> object:
        stream = BytesIO(payload)
        try:
            value = self._read(stream, self.parsed, None, handle_unicode_errors=unicode_errors)
        except (EOFError, IndexError, TypeError, MemoryError, *BAD_VALUE) as error:
            raise DecodeError(
                f"it is not valid Avro for its schema, or is nested more than {DEPTH_MAX} levels deep"
            ) from error
        if extra := len(payload) - stream.tell():
            raise DecodeError(f"it has {extra} byte(s) after the last field of its Avro schema")
        return value


class JsonWriter:
    """Checks only that a payload is JSON. It does not validate the payload against the schema."""

    format: Final = "JSON"

    def __init__(self, value_type: ValueType) -> None:
        self.type = value_type

    def decode(self, payload: bytes) -> object:
        try:
            payload.decode()
            return _check_json(payload)
        except (msgspec.DecodeError, *BAD_VALUE) as error:
            raise DecodeError("it is not JSON in UTF-8") from error

    def decode_for_display(self, payload: bytes) -> object:
        return self.decode(payload)
