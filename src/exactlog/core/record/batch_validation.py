"""Validates the ``records`` field of a Produce request before offsets are assigned.

The rules, their order and their error codes follow Apache Kafka (trunk of August 2026): first
``ProduceRequest.validateRecords``, then ``UnifiedLog.analyzeAndValidateRecords``, then ``LogValidator.validateBatch``.
Since Produce version 3 (KIP-98), the field holds exactly one batch of magic 2. An older magic gets INVALID_RECORD,
because UNSUPPORTED_FOR_MESSAGE_FORMAT is only for topics stored in an old format. Validating up front keeps a malformed
batch from failing the other batches in its group commit.

exactlog is stricter than Kafka and also rejects:

- trailing bytes that are not a complete second batch, which Kafka drops silently;
- a producer id with a negative epoch, and a transactional batch without a producer id, which Kafka stores;
- an unknown compression codec with a specific error, where Kafka returns UNKNOWN_SERVER_ERROR;
- the LogAppendTime bit, which Kafka rejects only if the topic uses LogAppendTime and otherwise rewrites.

This module checks the header. `record_validation` then checks the records.
"""

from typing import Final

from crc32c import crc32c

from exactlog.core.codec.compression import COMPRESSION_MASK, Compression
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_PRODUCER_ID
from exactlog.core.model.limits import RECORDS_PER_BATCH_MAX
from exactlog.core.model.steps import run_steps
from exactlog.core.record.batch_format import (
    ATTRIBUTES_POSITION,
    BATCH_OVERHEAD,
    CONTROL_BIT,
    HEADER,
    LENGTH_OVERHEAD,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    MAGIC_POSITION,
    TRANSACTIONAL_BIT,
    BatchHeader,
)
from exactlog.core.record.record_validation import (
    InvalidRecords,
    RecordRules,
    RecordsVerdict,
    RequestBudget,
    validate_in_steps,
)

_ZSTD: Final[int] = Compression.ZSTD
"""The highest codec."""


def validate_produced(records: Buffer, rules: RecordRules) -> RecordsVerdict:
    """Validate a batch's header and records in one call, however long that takes."""
    header = validate_header(records, batch_bytes_max=rules.batch_bytes_max)
    if isinstance(header, InvalidRecords):
        return header
    return run_steps(validate_in_steps(records, header, rules, RequestBudget()))


def validate_header(
    records: Buffer, *, batch_bytes_max: int, is_zstd_known: bool = True
) -> BatchHeader | InvalidRecords:
    """Check the header and CRC of one partition's ``records`` field in a Produce request of version 3 or later.

    Args:
        records: the field as received, or empty if it was null.
        batch_bytes_max: the topic's ``max.message.bytes``.
        is_zstd_known: false below Produce version 7, where zstd is not allowed (KIP-110).
    """
    if len(records) < BATCH_OVERHEAD or records[MAGIC_POSITION] != MAGIC:
        return _no_batch(records)
    header = BatchHeader(*HEADER.unpack_from(records))
    size_bytes = header.batch_length + LENGTH_OVERHEAD
    if size_bytes != len(records):
        return _no_single_batch(size_bytes, records)
    codec = header.attributes & COMPRESSION_MASK
    if codec >= _ZSTD and not (is_zstd_known and codec == _ZSTD):
        return _reject_codec(codec)
    error = _check_envelope(header, records, batch_bytes_max)
    if error is None:
        error = _check_fields(header)
    return header if error is None else error


def _no_batch(records: Buffer) -> InvalidRecords:
    if len(records) <= MAGIC_POSITION:
        return _invalid(f"the records of a partition must be exactly one batch; {len(records)} bytes are too few")
    magic = records[MAGIC_POSITION]
    if magic > MAGIC:
        return InvalidRecords(ErrorCode.CORRUPT_MESSAGE, f"the batch has the unknown magic {magic}")
    if magic < MAGIC:
        return _invalid(f"the batch has magic {magic}; only magic {MAGIC} (Kafka 0.11 and later) is accepted")
    return _invalid(f"the records end after {len(records)} bytes, inside the header of the batch")


def _no_single_batch(size_bytes: int, records: Buffer) -> InvalidRecords:
    if size_bytes < BATCH_OVERHEAD:
        message = f"the batch declares {size_bytes} bytes, less than its header"
        return InvalidRecords(ErrorCode.CORRUPT_MESSAGE, message)
    if size_bytes > len(records):
        return _invalid(f"the batch declares {size_bytes} bytes, but only {len(records)} were sent")
    trailing = len(records) - size_bytes
    return _invalid(f"the records of a partition must be exactly one batch; {trailing} bytes follow it")


def _reject_codec(codec: int) -> InvalidRecords:
    message = "zstd needs Produce version 7 or later" if codec == _ZSTD else f"compression codec {codec} is unknown"
    return InvalidRecords(ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, message)


def _check_envelope(header: BatchHeader, records: Buffer, batch_bytes_max: int) -> InvalidRecords | None:
    """Check the base offset, the size and the CRC."""
    if header.base_offset != 0:
        return _invalid(f"the base offset of a produced batch must be 0, not {header.base_offset}")
    size_bytes = len(records)
    if size_bytes > batch_bytes_max:
        message = f"the batch has {size_bytes} bytes, which exceeds max.message.bytes ({batch_bytes_max})"
        return InvalidRecords(ErrorCode.MESSAGE_TOO_LARGE, message)
    if crc32c(records[ATTRIBUTES_POSITION:]) != header.crc:
        return InvalidRecords(ErrorCode.CORRUPT_MESSAGE, "the batch does not match its checksum")
    return None


def _check_fields(header: BatchHeader) -> InvalidRecords | None:
    """Check for header values that a producer may not send."""
    if header.record_count <= 0:
        return _invalid(f"the batch declares {header.record_count} records")
    if header.last_offset_delta != header.record_count - 1:
        return _invalid(
            f"the batch declares {header.record_count} records, but a last offset delta of {header.last_offset_delta}"
        )
    if header.record_count > RECORDS_PER_BATCH_MAX:
        message = f"the batch has {header.record_count} records; the limit is {RECORDS_PER_BATCH_MAX}"
        return InvalidRecords(ErrorCode.MESSAGE_TOO_LARGE, message)
    if header.attributes & CONTROL_BIT:
        return _invalid("clients are not allowed to write control records")
    if header.producer_id > NO_PRODUCER_ID:
        if header.base_sequence < 0:
            return _invalid(f"sequence {header.base_sequence} of producer {header.producer_id} is negative")
        if header.producer_epoch < 0:
            return _invalid(f"epoch {header.producer_epoch} of producer {header.producer_id} is negative")
    elif header.attributes & TRANSACTIONAL_BIT:
        return _invalid("a transactional batch needs a producer id")
    if header.attributes & LOG_APPEND_TIME_BIT:
        message = "the timestamp type is LogAppendTime, which only the broker may set"
        return InvalidRecords(ErrorCode.INVALID_TIMESTAMP, message)
    return None


def _invalid(message: str) -> InvalidRecords:
    return InvalidRecords(ErrorCode.INVALID_RECORD, message)
