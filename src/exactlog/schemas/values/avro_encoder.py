"""Encodes JSON as Avro with a schema id in front."""

from io import BytesIO

from exactlog.core.model.errors import EncodeError
from exactlog.core.schemas.framing import id_prefix
from exactlog.schemas.values.avro_schema import DEPTH_MAX
from exactlog.schemas.values.json_form import BAD_VALUE
from exactlog.schemas.values.json_input import parse_input, raw_value
from exactlog.schemas.values.value_types import Scalar
from exactlog.schemas.values.writers import AvroWriter


class AvroEncoder:
    """Encodes values with one registered schema."""

    def __init__(self, schema_id: int, writer: AvroWriter) -> None:
        import fastavro  # noqa: PLC0415  optional dependency

        self._prefix, self._writer, self._write = id_prefix(schema_id), writer, fastavro.schemaless_writer

    def encode(self, text: bytes, *, is_json: bool = False) -> bytes:
        """Encode JSON. Unless `is_json`, a schema that is one scalar takes it without quotes. Raises `EncodeError`."""
        value_type, stream = self._writer.type, BytesIO()
        found = parse_input(text, is_bare=isinstance(value_type, Scalar) and not is_json)
        try:
            raw = raw_value(value_type, found, "", is_nullable=self._writer.schema.is_nullable)
            self._write(stream, self._writer.parsed, raw)
        except (TypeError, *BAD_VALUE) as error:
            raise EncodeError(f"it is nested more than {DEPTH_MAX} levels deep, or has invalid text") from error
        return self._prefix + stream.getvalue()
