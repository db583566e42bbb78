"""Converts the items of an input to records."""

from collections.abc import Collection, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.codec.compression import Compression
from exactlog.core.group.share.dead_letter_format import moved_headers
from exactlog.core.model.ids import NO_TIMESTAMP, TimestampMs
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_encoding import Headers
from exactlog.core.text.decoding import InputError
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    from exactlog.inputs.avro import RecordEncoding

_Partition = Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)]
_Timestamp = Annotated[int, msgspec.Meta(ge=-(2**63) + 1, le=2**63 - 1)]


class _Base64(Struct, frozen=True, forbid_unknown_fields=True):
    base64: bytes


_Content = str | _Base64 | None


class _RecordDocument(Struct, frozen=True, forbid_unknown_fields=True):
    """A record in JSON. Fields that the broker assigns are accepted and ignored, so output can be used as input."""

    topic: object = None
    partition: _Partition | None = None
    offset: object = None
    timestamp: _Timestamp | None = None
    timestamp_type: object = None
    key: _Content = None
    value: _Content = None
    headers: Sequence[tuple[str, _Content]] = ()
    transactional: object = None
    control: bool | None = None
    producer_id: object = None
    producer_epoch: object = None
    sequence: object = None
    delta_version: object = None


RECORD_FIELDS: Final = _RecordDocument.__struct_fields__
_FIELDS_SHOWN_MAX: Final = 200

_decoder: Final = msgspec.json.Decoder(prepared(_RecordDocument))
_fields_decoder: Final = msgspec.json.Decoder(prepared(dict[str, msgspec.Raw]))


class ProducibleRecord(Struct, frozen=True):
    """A record to write, with its partition if the input named one, and the input line on which it starts."""

    record: NewRecord
    partition: int | None
    line: int


class RecordOptions(Struct, frozen=True):
    """The options that turn input lines into records and route them.

    Attributes:
        partition: overrides the partition of every line. None lets the line or its key decide.
        key: the key of every record.
        headers: the headers of every record.
        is_json: whether every item is a JSON record instead of a value.
        has_json_values: whether the values are JSON. One that `consume` printed is then read as a record.
        key_field: the field of a JSON value that is its key.
        key_delimiter: separates a line's key from its value.
        is_empty_null: whether an empty value is written as null.
        ignores_partitions: whether to ignore the partitions that JSON records name.
        encoding: encodes the records as Avro.
    """

    topic: str
    partition: int | None
    key: bytes | None
    headers: Headers
    compression: Compression
    is_json: bool
    has_json_values: bool = False
    key_field: str | None = None
    key_delimiter: bytes | None = None
    is_empty_null: bool = False
    ignores_partitions: bool = False
    encoding: "RecordEncoding | None" = None

    def record_of(self, item: bytes, *, number: int) -> ProducibleRecord | None:
        """Convert one input item to a record. Return None for a transaction marker."""
        found = self._plain_record_of(item, number=number)
        if found is None or self.encoding is None:
            return found
        is_json = self.has_json_values and found.record.value is item
        return replace(found, record=self.encoding.encoded(found.record, line=number, is_json=is_json))

    def _plain_record_of(self, item: bytes, *, number: int) -> ProducibleRecord | None:
        key, value = self.key, item
        if self.key_field is not None:
            key = key_in_field(item, self.key_field, number=number)
        elif self.is_json or (self.has_json_values and key is None and not self.headers and is_printed_record(item)):
            found = parse_record(item, number=number, target=self.topic)
            if found is not None and (self.partition is not None or self.ignores_partitions):
                return ProducibleRecord(found.record, self.partition, number)
            return found
        elif self.key_delimiter is not None and self.key_delimiter in item:
            key, _, value = item.partition(self.key_delimiter)
        is_null = self.is_empty_null and not value
        record = NewRecord(None if is_null else value, key=key, headers=self.headers)
        return ProducibleRecord(record, self.partition, number)


def parse_record(line: str | bytes, *, number: int, target: str = "") -> ProducibleRecord | None:
    """Parse one line of JSON into a record for the topic `target`. `number` is the line number, for error messages.

    A transaction marker gives None, because only a broker can write one.

    Raises:
        InputError: the line is not a JSON object with a record's fields.
    """
    try:
        document = _decoder.decode(line)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise InputError(
            f"line {number} is not a valid record: {error}",
            hint=f"A record has the fields {', '.join(RECORD_FIELDS)}. To write each JSON object as a value, use "
            "--format jsonl instead of --json.",
        ) from error
    if document.control:
        return None
    headers: Headers = tuple((name, _decode_bytes(value)) for name, value in document.headers)
    if headers and target and isinstance(document.topic, str):
        headers = moved_headers(headers, source=document.topic, target=target)
    record = NewRecord(
        key=_decode_bytes(document.key),
        value=_decode_bytes(document.value),
        headers=headers,
        timestamp_ms=NO_TIMESTAMP if document.timestamp is None else TimestampMs(document.timestamp),
    )
    return ProducibleRecord(record, document.partition, number)


def is_printed_record(value: bytes) -> bool:
    """Return whether a compact JSON value has every field that `consume` prints, and no other."""
    if b'"timestamp_type":' not in value or not value.startswith(b"{"):
        return False
    return _fields_decoder.decode(value).keys() == set(RECORD_FIELDS)


def key_in_field(value: bytes, name: str, *, number: int, role: str = "key") -> bytes | None:
    """Return a field of a JSON object as a key: the text of a string, or else the JSON as written.

    Raises:
        InputError: the value is not an object with this field.
    """
    fields = _fields_decoder.decode(value) if value.startswith(b"{") else {}
    if name not in fields:
        raise missing_field(name, fields, number=number, role=role)
    written = bytes(fields[name])
    if written.startswith(b'"'):
        return msgspec.json.decode(written, type=prepared(str)).encode()
    return None if written == b"null" else written


def missing_field(name: str, fields: Collection[str], *, number: int, role: str) -> InputError:
    names = ", ".join(islice(fields, _FIELDS_SHOWN_MAX)) + (", and more" if len(fields) > _FIELDS_SHOWN_MAX else "")
    hint = f"Its fields are: {names}." if fields else f"--{role}-field needs JSON objects or CSV rows."
    return InputError(f"line {number} has no field {name!r} to use as the {role}", hint=hint)


def _decode_bytes(value: _Content) -> bytes | None:
    return value.base64 if isinstance(value, _Base64) else None if value is None else value.encode()
