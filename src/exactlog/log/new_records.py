"""Validates and copies the records that a caller appends."""

from collections.abc import Iterable
from typing import TypeAlias

from exactlog.client.arguments import check_pairs
from exactlog.client.doubtful_arguments import warn_of_lost_order
from exactlog.core.codec.compression import Compression
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.log.record_rules import record_rules
from exactlog.core.model.ids import NO_TIMESTAMP, TimestampMs
from exactlog.core.model.limits import RECORDS_DECOMPRESSED_BYTES_MAX
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.batch_validation import validate_produced
from exactlog.core.record.record_validation import InvalidRecords, RecordRules
from exactlog.log.errors import CHECKS, InvalidArgumentError

Content: TypeAlias = bytes | bytearray | memoryview | str
"""A key, value or header value. A `str` is encoded as UTF-8."""

RecordLike: TypeAlias = NewRecord | Content | tuple[Content | None, Content | None]
"""A `NewRecord`, a value alone, or a `(key, value)` pair."""

_TIMESTAMP_MS_MAX = 2**63 - 1
_RECORD_OVERHEAD_MAX = 36  # the attributes byte, the timestamp delta and five 32-bit varints
_HEADER_OVERHEAD_MAX = 10  # two 32-bit varints


def copy_records(records: Iterable[RecordLike]) -> tuple[NewRecord, ...]:
    """Copy records into immutable bytes, so that the caller can reuse its buffers.

    Raises:
        InvalidArgumentError: `records` is not an iterable of records.
    """
    CHECKS.items("records", records)
    warn_of_lost_order("records", records)
    return tuple(_copy_record(record, index) for index, record in enumerate(records))


def build_stamped_batch(
    records: Iterable[NewRecord], config: TopicConfig, *, compression: Compression, now_ms: TimestampMs
) -> tuple[BatchHeader, bytearray]:
    """Build one batch that is valid for the topic. Records without a timestamp get `now_ms`.

    Raises:
        InvalidArgumentError: the topic's configuration forbids the batch. The message names the key.
    """
    stamped = [
        record
        if record.timestamp_ms != NO_TIMESTAMP
        else NewRecord(record.value, record.key, record.headers, timestamp_ms=now_ms)
        for record in records
    ]
    if compression is not Compression.NONE:
        _check_uncompressed_size(stamped)
    try:
        batch = build_batch(stamped, compression=compression)
    except ValueError as error:
        raise InvalidArgumentError(f"the records cannot be encoded: {error}") from error
    rules = record_rules(config, now_ms_min=now_ms, now_ms_max=now_ms)
    _check_timestamps(stamped, rules)
    # Only these two rules remain, because the caller has chosen the codec.
    verdict = validate_produced(batch, RecordRules(rules.batch_bytes_max, rules.needs_key))
    if isinstance(verdict, InvalidRecords):
        raise InvalidArgumentError(f"the records were rejected: {verdict.message}")
    return verdict.header, batch if verdict.batch is batch else bytearray(verdict.batch)


def _check_uncompressed_size(records: list[NewRecord]) -> None:
    """Reject a batch that no reader would decompress. `max.message.bytes` limits only the compressed size."""
    size = sum(
        _RECORD_OVERHEAD_MAX
        + len(record.key or b"")
        + len(record.value or b"")
        + sum(_HEADER_OVERHEAD_MAX + len(name.encode()) + len(value or b"") for name, value in record.headers)
        for record in records
    )
    if size > RECORDS_DECOMPRESSED_BYTES_MAX:
        raise InvalidArgumentError(
            f"the records take up to {size} bytes before compression; the limit is {RECORDS_DECOMPRESSED_BYTES_MAX}",
            hint="split them into several appends",
        )


def _check_timestamps(records: list[NewRecord], rules: RecordRules) -> None:
    """Reject a timestamp with an error that names the settings, which Kafka's message does not."""
    earliest, latest = rules.earliest_ms, rules.latest_ms
    for record in records:
        if not earliest <= record.timestamp_ms <= latest:
            raise InvalidArgumentError(
                f"timestamp {record.timestamp_ms} is outside the range {earliest} to {latest} that the "
                "topic allows (message.timestamp.before.max.ms, message.timestamp.after.max.ms)",
                hint="timestamps are in milliseconds since 1970",
            )


def _copy_record(record: RecordLike, index: int) -> NewRecord:
    try:
        match record:
            case NewRecord():
                headers = tuple((name, _copy_nullable(value)) for name, value in check_pairs("headers", record.headers))
                timestamp_ms = _check_timestamp(record.timestamp_ms)
                return NewRecord(_copy_nullable(record.value), _copy_nullable(record.key), headers, timestamp_ms)
            case bytes() | bytearray() | memoryview() | str():
                return NewRecord(_copy(record))
            case tuple((key, value)):
                return NewRecord(_copy_nullable(value), _copy_nullable(key))
    except (TypeError, ValueError) as error:
        raise InvalidArgumentError(f"record {index} is invalid: {error}") from error
    raise InvalidArgumentError(
        f"record {index} has the unsupported type {type(record).__name__}",
        hint="a record is a NewRecord, a bytes or str value, or a (key, value) tuple",
    )


def _copy_nullable(content: object) -> bytes | None:
    return None if content is None else _copy(content)


def _copy(content: object) -> bytes:
    if isinstance(content, str):
        return content.encode()
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)
    raise TypeError(f"expected bytes or str, not {type(content).__name__}")


def _check_timestamp(timestamp_ms: object) -> TimestampMs:
    if (
        not isinstance(timestamp_ms, int)
        or isinstance(timestamp_ms, bool)
        or not NO_TIMESTAMP <= timestamp_ms <= _TIMESTAMP_MS_MAX
    ):
        raise TypeError(f"timestamp_ms {timestamp_ms!r} is not a time in milliseconds since 1970")
    return TimestampMs(timestamp_ms)
