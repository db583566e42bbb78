"""Validates each record of a produced batch, and adapts the batch to its topic. It follows Kafka's ``LogValidator``.

- A batch whose records cannot be decompressed or parsed, or do not match its record count, gets INVALID_RECORD.
- A record is invalid if it has no key in a compacted topic, a timestamp outside the topic's range, or an offset delta
  that is not its index. The response lists such records. The error is INVALID_TIMESTAMP if any timestamp is invalid.
- If the topic requires registered schemas, so is a record whose key or value does not name one.
- The header's largest timestamp is replaced by that of the records, because some producers leave it at -1.
- The batch is recompressed if the topic's ``compression.type`` names another codec.

`validate_quickly` handles a batch in one call if that takes little time, and `validate_in_steps` handles any batch.
"""

from functools import partial
from typing import Final, Protocol, TypeAlias

import msgspec

from exactlog.core.codec.compression import COMPRESSION_MASK, Compression, TooLargeError, compress, decompress
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.limits import (
    HEADERS_PER_RECORD_MAX,
    PRODUCED_BATCH_DECOMPRESSED_BYTES_MAX,
    RECORD_ERRORS_PER_REQUEST_MAX,
    RECORDS_DECOMPRESSED_BYTES_MAX,
)
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader, replace_header
from exactlog.core.record.record_format import QUICK_COMPRESSED_BYTES_MAX, SLICE_BYTES, decompress_in_steps
from exactlog.core.record.record_scan import (
    KEY_SCHEMA,
    MISSING_KEY,
    TIMESTAMP_OUT_OF_RANGE,
    VALUE_SCHEMA,
    RecordCheck,
    RecordCursor,
    SchemaCheck,
)

QUICK_BYTES_MAX: Final = 8 * SLICE_BYTES
"""The uncompressed bytes of one request that `validate_quickly` scans."""


class SchemaRule(Protocol):
    """The schemas that a topic's keys or values may name."""

    @property
    def header_name(self) -> bytes: ...
    def accepts(self, name: int | bytes) -> bool: ...
    def describe(self) -> str: ...


class RecordRules(msgspec.Struct, frozen=True, gc=False):
    """What a topic requires of a batch.

    Attributes:
        batch_bytes_max: ``max.message.bytes``, which applies again after recompression.
        earliest_ms: the lowest valid timestamp.
        latest_ms: the highest valid timestamp.
        compression: the codec to store, or None to keep the producer's.
        level: the level for recompression, or None for the codec's default.
    """

    batch_bytes_max: int
    needs_key: bool = False
    earliest_ms: int = -(2**63)
    latest_ms: int = 2**63 - 1
    compression: Compression | None = None
    level: int | None = None
    key_schemas: SchemaRule | None = None
    value_schemas: SchemaRule | None = None


class RequestBudget(msgspec.Struct, gc=False):
    """The work that the remaining batches of one request may still cause."""

    quick_bytes: int = QUICK_BYTES_MAX
    quick_compressed_bytes: int = QUICK_COMPRESSED_BYTES_MAX
    decompressed_bytes: int = RECORDS_DECOMPRESSED_BYTES_MAX
    record_errors: int = RECORD_ERRORS_PER_REQUEST_MAX


class ValidRecords(msgspec.Struct, frozen=True, gc=False):
    """A valid batch in the form to store. `batch` is the caller's buffer, unless it had to be rebuilt."""

    header: BatchHeader
    batch: Buffer


class InvalidRecords(msgspec.Struct, frozen=True, gc=False):
    """A rejected batch, with the error code and message for the response.

    Attributes:
        record_errors: the index of each invalid record and the reason. Empty if the error concerns the whole batch.
    """

    error_code: ErrorCode
    message: str
    record_errors: tuple[tuple[int, str], ...] = ()


RecordsVerdict: TypeAlias = ValidRecords | InvalidRecords


def validate_quickly(
    batch: Buffer, header: BatchHeader, rules: RecordRules, budget: RequestBudget
) -> RecordsVerdict | None:
    """Validate a batch that has passed `validate_header`, or return None if it needs `validate_in_steps`."""
    codec = header.attributes & COMPRESSION_MASK
    if len(batch) > budget.quick_bytes or (rules.compression is not None and rules.compression != codec):
        return None
    if codec:
        budget.quick_compressed_bytes -= len(batch)
        if budget.quick_compressed_bytes < 0:
            return None
        try:
            content = decompress(header.compression, memoryview(batch)[BATCH_OVERHEAD:], bytes_max=budget.quick_bytes)
        except DecodeError:  # it may only be too large
            budget.quick_bytes = 0
            return None
        cursor = RecordCursor(content, 0, header.record_count)
    else:
        content = bytes(batch)
        cursor = RecordCursor(content, BATCH_OVERHEAD, header.record_count)
    budget.quick_bytes -= max(len(content), len(batch))
    check = _start_check(cursor, header, rules, budget)
    try:
        check.scan(len(content) + 1)
    except DecodeError as error:
        return _unreadable(error)
    return _reject_records(check, rules, budget) if check.fault_count else _with_largest_timestamp(batch, header, check)


def validate_in_steps(
    batch: Buffer, header: BatchHeader, rules: RecordRules, budget: RequestBudget
) -> Steps[RecordsVerdict]:
    """Validate a batch that has passed `validate_header`."""
    codec = header.compression
    bytes_max = min(budget.decompressed_bytes, max(PRODUCED_BATCH_DECOMPRESSED_BYTES_MAX, 4 * rules.batch_bytes_max))
    try:
        content = yield from decompress_in_steps(codec, memoryview(batch)[BATCH_OVERHEAD:], bytes_max=bytes_max)
    except DecodeError as error:
        budget.decompressed_bytes -= bytes_max  # the failed attempt may have done that much work
        if isinstance(error, TooLargeError) or not bytes_max:
            message = f"the records decompress to more than {bytes_max} bytes; send smaller batches and requests"
            return InvalidRecords(ErrorCode.MESSAGE_TOO_LARGE, message)
        return _unreadable(error)
    if codec is not Compression.NONE:
        budget.decompressed_bytes -= len(content)
    check = _start_check(RecordCursor(content, 0, header.record_count), header, rules, budget)
    try:
        while not check.scan(SLICE_BYTES):
            yield None
    except DecodeError as error:
        return _unreadable(error)
    if check.fault_count:
        return _reject_records(check, rules, budget)
    if rules.compression is None or rules.compression is codec:
        return _with_largest_timestamp(batch, header, check)
    stored: bytes = yield partial(compress, rules.compression, content, level=rules.level)
    size_bytes = BATCH_OVERHEAD + len(stored)
    if size_bytes > rules.batch_bytes_max:
        message = (
            f"the batch has {size_bytes} bytes in the topic's compression.type, "
            f"which exceeds max.message.bytes ({rules.batch_bytes_max})"
        )
        return InvalidRecords(ErrorCode.MESSAGE_TOO_LARGE, message)
    rebuilt = bytearray(BATCH_OVERHEAD) + stored
    attributes = header.attributes & ~COMPRESSION_MASK | rules.compression
    return ValidRecords(
        replace_header(rebuilt, header, attributes=attributes, max_timestamp=check.largest_timestamp()), rebuilt
    )


def _start_check(cursor: RecordCursor, header: BatchHeader, rules: RecordRules, budget: RequestBudget) -> RecordCheck:
    cursor.headers_max = HEADERS_PER_RECORD_MAX
    faults_max = budget.record_errors or 1  # every rejected batch names at least one record
    check = RecordCheck(cursor, header.base_timestamp, rules.earliest_ms, rules.latest_ms, rules.needs_key, faults_max)
    if rules.key_schemas is not None:
        check.key_schemas = SchemaCheck(rules.key_schemas.header_name, rules.key_schemas.accepts)
    if rules.value_schemas is not None:
        check.value_schemas = SchemaCheck(rules.value_schemas.header_name, rules.value_schemas.accepts)
    return check


def _with_largest_timestamp(batch: Buffer, header: BatchHeader, check: RecordCheck) -> ValidRecords:
    largest = check.largest_timestamp()
    if largest == header.max_timestamp:
        return ValidRecords(header, batch)
    copy = bytearray(batch)
    return ValidRecords(replace_header(copy, header, attributes=header.attributes, max_timestamp=largest), copy)


def _unreadable(error: DecodeError) -> InvalidRecords:
    return InvalidRecords(ErrorCode.INVALID_RECORD, f"the records cannot be read: {error}")


def _reject_records(check: RecordCheck, rules: RecordRules, budget: RequestBudget) -> InvalidRecords:
    errors = tuple([(index, _explain(kind, delta, time, rules)) for index, kind, delta, time in check.faults])
    budget.record_errors = max(0, budget.record_errors - len(errors))
    return InvalidRecords(
        ErrorCode.INVALID_TIMESTAMP if check.has_timestamp_fault else ErrorCode.INVALID_RECORD,
        f"record {errors[0][0]} is invalid: {errors[0][1]} (invalid records in the batch: {check.fault_count})",
        errors,
    )


def _explain(kind: int, offset_delta: int, timestamp: int, rules: RecordRules) -> str:
    if kind == MISSING_KEY:
        return "a compacted topic needs a key on each record"
    if (schemas := {KEY_SCHEMA: rules.key_schemas, VALUE_SCHEMA: rules.value_schemas}.get(kind)) is not None:
        return schemas.describe()
    if kind == TIMESTAMP_OUT_OF_RANGE:
        return f"timestamp {timestamp} is out of range; it should be within [{rules.earliest_ms}, {rules.latest_ms}]"
    return f"its offset delta {offset_delta} is not its index in the batch"
