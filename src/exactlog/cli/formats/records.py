"""The JSON and table formats of records."""

import base64
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Final

import msgspec
from msgspec import Struct

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import OutputFormat, RowPrinter, cell
from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX, format_timestamp
from exactlog.core.model.ids import NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, DeltaVersion, TimestampMs, TopicPartition
from exactlog.core.model.sequences import add_to_sequence
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.record_format import Record

RECORD_HEADING: Final = f"{'PARTITION':>9}  {'OFFSET':>10}  {'TIME':<24}  KEY  VALUE"
_Partition = Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)]
_Timestamp = Annotated[int, msgspec.Meta(ge=-(2**63) + 1, le=2**63 - 1)]

_TIMESTAMP_TYPES: Final = {False: "CreateTime", True: "LogAppendTime"}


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

_decoder: Final = msgspec.json.Decoder(_RecordDocument)
_fields_decoder: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class ProducibleRecord(Struct, frozen=True):
    """A record to write, with its partition if the input named one, and the input line on which it starts."""

    record: NewRecord
    partition: int | None
    line: int


def record_row(
    topic_partition: TopicPartition,
    record: Record,
    *,
    batch: BatchHeader | None,
    delta_version: DeltaVersion | None = None,
) -> dict[str, object]:
    """Return the record as a JSON-ready dictionary. Unknown fields are None.

    Args:
        batch: the header of the record's batch, if known.
        delta_version: the version that added the record, if known.
    """
    return {
        "topic": topic_partition.topic,
        "partition": topic_partition.partition,
        "offset": record.offset,
        "timestamp": None if record.timestamp_ms == NO_TIMESTAMP else record.timestamp_ms,
        "timestamp_type": None if batch is None else _TIMESTAMP_TYPES[batch.is_log_append_time],
        "key": encode_bytes(record.key),
        "value": encode_bytes(record.value),
        "headers": [[name, encode_bytes(value)] for name, value in record.headers],
        "transactional": None if batch is None else batch.is_transactional,
        "control": None if batch is None else batch.is_control,
        **_producer_of(record, batch),
        "delta_version": delta_version,
    }


def encode_bytes(content: bytes | None) -> str | dict[str, str] | None:
    """Encode bytes for JSON: as a string if they are valid UTF-8, or else as `{"base64": ...}`."""
    if content is None:
        return None
    try:
        return content.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(content).decode("ascii")}


def record_printer(output: OutputFormat, *, topics: Collection[str] = ()) -> RowPrinter:
    """Return a printer of record rows. Its table has a topic column if there are several `topics`."""
    if len(topics) < 2:
        return RowPrinter(output, heading=RECORD_HEADING, line_of=record_line)
    width = max(map(len, ["TOPIC", *topics]))
    return RowPrinter(
        output,
        heading=f"{'TOPIC':<{width}}  {RECORD_HEADING}",
        line_of=lambda row: f"{cell(row['topic']):<{width}}  {record_line(row)}",
    )


def record_line(row: Mapping[str, object]) -> str:
    """Format a record as one table line. Transaction markers are labelled."""
    mark = "  (transaction marker)" if row["control"] else ""
    key, value = (_shown(row[name]) for name in ("key", "value"))
    return f"{row['partition']:>9}  {row['offset']:>10}  {_time(row['timestamp']):<24}  {key}  {value}{mark}"


def parse_record(line: str | bytes, *, number: int) -> ProducibleRecord | None:
    """Parse one line of JSON into a record. `number` is the line number, for error messages.

    A transaction marker gives None, because only a broker can write one.

    Raises:
        InvalidUsageError: the line is not a JSON object with a record's fields.
    """
    try:
        document = _decoder.decode(line)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise InvalidUsageError(
            f"line {number} is not a valid record: {error}",
            hint=f"A record has the fields {', '.join(RECORD_FIELDS)}. To write each JSON object as a value, use "
            "--format jsonl instead of --json.",
        ) from error
    if document.control:
        return None
    record = NewRecord(
        key=_decode_bytes(document.key),
        value=_decode_bytes(document.value),
        headers=tuple((name, _decode_bytes(value)) for name, value in document.headers),
        timestamp_ms=NO_TIMESTAMP if document.timestamp is None else TimestampMs(document.timestamp),
    )
    return ProducibleRecord(record, document.partition, number)


def is_printed_record(value: bytes) -> bool:
    """Return whether a compact JSON value has every field that `record_row` gives it, and no other."""
    if b'"timestamp_type":' not in value or not value.startswith(b"{"):
        return False
    return _fields_decoder.decode(value).keys() == set(RECORD_FIELDS)


def key_in_field(value: bytes, name: str, *, number: int) -> bytes | None:
    """Return a field of a JSON object as a key: the text of a string, or else the JSON as written.

    Raises:
        InvalidUsageError: the value is not an object with this field.
    """
    fields = _fields_decoder.decode(value) if value.startswith(b"{") else {}
    if name not in fields:
        raise InvalidUsageError(
            f"line {number} has no field {name!r} to use as the key",
            hint=f"Its fields are: {', '.join(fields)}." if fields else "--key-field needs JSON objects or CSV rows.",
        )
    written = bytes(fields[name])
    if written.startswith(b'"'):
        return msgspec.json.decode(written, type=str).encode()
    return None if written == b"null" else written


def _producer_of(record: Record, batch: BatchHeader | None) -> dict[str, int | None]:
    if batch is None or batch.producer_id == NO_PRODUCER_ID:
        return dict.fromkeys(("producer_id", "producer_epoch", "sequence"))
    has_sequence = batch.base_sequence != NO_SEQUENCE
    return {
        "producer_id": batch.producer_id,
        "producer_epoch": batch.producer_epoch,
        "sequence": add_to_sequence(batch.base_sequence, record.offset - batch.base_offset) if has_sequence else None,
    }


def _decode_bytes(value: _Content) -> bytes | None:
    return value.base64 if isinstance(value, _Base64) else None if value is None else value.encode()


def _shown(value: object) -> str:
    match value:
        case {"base64": str() as text}:
            return f"base64:{text}"
        case _:
            return cell(value)


def _time(timestamp: object) -> str:
    if not isinstance(timestamp, int) or not 0 <= timestamp <= TIMESTAMP_MS_MAX:
        return cell(timestamp)
    return format_timestamp(TimestampMs(timestamp))
