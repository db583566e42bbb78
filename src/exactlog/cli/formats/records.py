"""The JSON and table formats of records."""

import base64
from collections.abc import Collection, Mapping
from typing import Final

from exactlog.cli.formats.output import OutputFormat, RowPrinter, cell
from exactlog.core.deltalog.timestamps import TIMESTAMP_MS_MAX, format_timestamp
from exactlog.core.model.ids import NO_PRODUCER_ID, NO_SEQUENCE, NO_TIMESTAMP, DeltaVersion, TimestampMs, TopicPartition
from exactlog.core.model.sequences import add_to_sequence
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.record_format import Record

RECORD_HEADING: Final = f"{'PARTITION':>9}  {'OFFSET':>10}  {'TIME':<24}\tKEY\tVALUE"
_TIMESTAMP_TYPES: Final = {False: "CreateTime", True: "LogAppendTime"}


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


def record_printer(output: OutputFormat, *, topics: Collection[str] = (), is_live: bool = False) -> RowPrinter:
    """Return a printer of record rows. Its table has a topic column if there are several `topics`."""
    if len(topics) < 2:
        return RowPrinter(output, heading=RECORD_HEADING, line_of=record_line, is_live=is_live)
    width = max(map(len, ["TOPIC", *topics]))
    return RowPrinter(
        output,
        heading=f"{'TOPIC':<{width}}  {RECORD_HEADING}",
        line_of=lambda row: f"{cell(row['topic']):<{width}}  {record_line(row)}",
        is_live=is_live,
    )


def record_line(row: Mapping[str, object]) -> str:
    """Format a record as one table line. Transaction markers are labelled."""
    mark = "  (transaction marker)" if row["control"] else ""
    key, value = (_shown(row[name]) for name in ("key", "value"))
    return f"{row['partition']:>9}  {row['offset']:>10}  {_time(row['timestamp']):<24}\t{key}\t{value}{mark}"


def _producer_of(record: Record, batch: BatchHeader | None) -> dict[str, int | None]:
    if batch is None or batch.producer_id == NO_PRODUCER_ID:
        return dict.fromkeys(("producer_id", "producer_epoch", "sequence"))
    has_sequence = batch.base_sequence != NO_SEQUENCE
    return {
        "producer_id": batch.producer_id,
        "producer_epoch": batch.producer_epoch,
        "sequence": add_to_sequence(batch.base_sequence, record.offset - batch.base_offset) if has_sequence else None,
    }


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
