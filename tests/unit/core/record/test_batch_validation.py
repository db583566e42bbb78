import struct
from functools import partial

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import checksum, decode_header
from exactlog.core.record.batch_validation import validate_header, validate_produced
from exactlog.core.record.record_validation import InvalidRecords, RecordRules, ValidRecords

RECORDS = [NewRecord(b"a", key=b"k"), NewRecord(b"b", key=b"l"), NewRecord(b"c", key=b"m")]
IDEMPOTENT = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}


def judge(records, **settings):
    return validate_produced(memoryview(records), RecordRules(**({"batch_bytes_max": 10_000} | settings)))


def assert_invalid(verdict, error_code, fragment, *, batch_index=None):
    assert isinstance(verdict, InvalidRecords)
    assert (verdict.error_code, next((index for index, _ in verdict.record_errors), None)) == (error_code, batch_index)
    assert fragment in verdict.message


def patched(batch, position, code, value):
    """Change one field of the batch in place, and recompute its checksum."""
    struct.pack_into(">" + code, batch, position, value)
    struct.pack_into(">I", batch, 17, checksum(batch, 0, len(batch)))
    return batch


def test_ordinary_producer_batch_is_valid():
    batch = build_batch(RECORDS, **IDEMPOTENT)

    assert judge(batch) == ValidRecords(decode_header(batch), batch)


@pytest.mark.parametrize("codec", list(Compression))
@pytest.mark.parametrize(
    "producer", [{}, IDEMPOTENT, IDEMPOTENT | {"is_transactional": True}, IDEMPOTENT | {"base_sequence": 2**31 - 1}]
)
@pytest.mark.parametrize("is_compacted", [False, True])
def test_every_codec_and_kind_of_producer_is_accepted(codec, producer, is_compacted):
    batch = build_batch(RECORDS, compression=codec, **producer)

    assert isinstance(judge(batch, needs_key=is_compacted), ValidRecords)


def test_batch_at_the_size_limit_is_valid_and_one_byte_more_is_too_large():
    batch = build_batch(RECORDS)

    assert isinstance(judge(batch, batch_bytes_max=len(batch)), ValidRecords)
    verdict = judge(batch, batch_bytes_max=len(batch) - 1)
    assert verdict.error_code is ErrorCode.MESSAGE_TOO_LARGE
    assert str(len(batch)) in verdict.message


@pytest.mark.parametrize("size", [0, 1, 16, 17, 60])
def test_bytes_shorter_than_a_header_are_rejected(size):
    assert judge(build_batch(RECORDS)[:size]).error_code is ErrorCode.INVALID_RECORD


def test_truncated_batch_is_rejected():
    assert judge(build_batch(RECORDS)[:-1]).error_code is ErrorCode.INVALID_RECORD


def test_two_batches_are_rejected():
    verdict = judge(build_batch(RECORDS) + build_batch(RECORDS))

    assert verdict.error_code is ErrorCode.INVALID_RECORD
    assert "exactly one batch" in verdict.message


def test_trailing_bytes_are_rejected():
    assert_invalid(judge(build_batch(RECORDS) + b"x"), ErrorCode.INVALID_RECORD, "1 bytes follow")


@pytest.mark.parametrize("length", [-(2**31), -1, 0, 13, 14, 48])
def test_length_below_the_header_size_is_corrupt(length):
    batch = build_batch(RECORDS)
    batch[8:12] = length.to_bytes(4, signed=True)

    assert judge(batch).error_code is ErrorCode.CORRUPT_MESSAGE


@pytest.mark.parametrize(("length_off", "said"), [(1, "were sent"), (1000, "were sent"), (-1, "1 bytes follow")])
def test_wrong_batch_length_is_rejected(length_off, said):
    batch = build_batch(RECORDS)
    batch[8:12] = (len(batch) - 12 + length_off).to_bytes(4)

    verdict = judge(batch)

    assert verdict.error_code is ErrorCode.INVALID_RECORD
    assert said in verdict.message


@pytest.mark.parametrize(
    ("magic", "error_code"),
    [
        (0, ErrorCode.INVALID_RECORD),
        (1, ErrorCode.INVALID_RECORD),
        (3, ErrorCode.CORRUPT_MESSAGE),
        (255, ErrorCode.CORRUPT_MESSAGE),
    ],
)
@pytest.mark.parametrize("size", [17, 26, 61, None])
def test_other_magic_is_rejected_at_any_message_size(magic, error_code, size):
    batch = build_batch(RECORDS)
    batch[16] = magic

    verdict = judge(batch[:size])

    assert verdict.error_code is error_code
    assert f"magic {magic}" in verdict.message


def test_flipped_bit_is_corrupt():
    batch = build_batch(RECORDS)
    batch[-1] ^= 0x10

    assert_invalid(judge(batch), ErrorCode.CORRUPT_MESSAGE, "checksum")


INVALID_FIELDS = [
    pytest.param(0, "q", 1, "base offset", id="a nonzero base offset"),
    pytest.param(57, "i", 0, "0 records", id="no records"),
    pytest.param(57, "i", -3, "-3 records", id="a negative count"),
    pytest.param(57, "i", 4, "last offset delta of 2", id="a count above the offsets"),
    pytest.param(23, "i", 3, "last offset delta of 3", id="offsets above the count"),
    pytest.param(23, "i", -1, "last offset delta of -1", id="a negative offset delta"),
    pytest.param(21, "h", 0x20, "control records", id="control"),
    pytest.param(21, "h", 0x30, "control records", id="transactional control"),
    pytest.param(53, "i", -1, "sequence -1", id="no sequence"),
    pytest.param(51, "h", -1, "epoch -1", id="no epoch"),
]


@pytest.mark.parametrize(("position", "code", "value", "said"), INVALID_FIELDS)
def test_invalid_header_field_is_rejected(position, code, value, said):
    batch = patched(build_batch(RECORDS, **IDEMPOTENT), position, code, value)

    verdict = judge(batch)

    assert verdict.error_code is ErrorCode.INVALID_RECORD
    assert said in verdict.message


@pytest.mark.parametrize("count", [0, -1, -(2**31)])
def test_non_positive_record_count_is_rejected_even_if_the_offsets_agree(count):
    batch = patched(build_batch(RECORDS), 57, "i", count)
    patched(batch, 23, "i", max(count - 1, -(2**31)))

    assert_invalid(judge(batch), ErrorCode.INVALID_RECORD, f" {count} records")


def test_transactional_batch_needs_a_producer_id():
    assert_invalid(judge(build_batch(RECORDS, is_transactional=True)), ErrorCode.INVALID_RECORD, "producer id")


def test_log_append_time_from_a_producer_is_rejected():
    assert judge(build_batch(RECORDS, append_time_ms=5)).error_code is ErrorCode.INVALID_TIMESTAMP


@pytest.mark.parametrize("codec", [5, 6, 7])
def test_unknown_codec_is_unsupported(codec):
    batch = patched(build_batch(RECORDS), 21, "h", codec)

    assert_invalid(judge(batch), ErrorCode.UNSUPPORTED_COMPRESSION_TYPE, f"codec {codec}")


def test_zstd_is_rejected_for_old_clients():
    batch = build_batch(RECORDS, compression=Compression.ZSTD)

    check = partial(validate_header, batch_bytes_max=10_000, is_zstd_known=False)
    assert check(batch).error_code is ErrorCode.UNSUPPORTED_COMPRESSION_TYPE
    assert check(build_batch(RECORDS)) == decode_header(build_batch(RECORDS))


def test_compacted_topic_rejects_a_null_key_and_names_the_record():
    batch = build_batch([*RECORDS, NewRecord(b"d"), NewRecord(b"e")])

    assert_invalid(judge(batch, needs_key=True), ErrorCode.INVALID_RECORD, "key", batch_index=3)
    assert isinstance(judge(batch), ValidRecords)


def test_compacted_topic_accepts_an_empty_key():
    assert isinstance(judge(build_batch([NewRecord(b"v", key=b"")]), needs_key=True), ValidRecords)


@pytest.mark.parametrize("codec", list(Compression))
def test_compacted_topic_rejects_undecodable_records(codec):
    batch = build_batch(RECORDS, compression=codec)
    batch[-3:] = b"\xff\xff\xff"
    patched(batch, 0, "q", 0)

    verdict = judge(batch, needs_key=True)

    assert verdict.error_code is ErrorCode.INVALID_RECORD
    assert "cannot be read" in verdict.message


def test_first_error_in_kafkas_check_order_is_returned():
    too_large_and_corrupt = build_batch(RECORDS)
    too_large_and_corrupt[-1] ^= 1
    corrupt_and_control = build_batch(RECORDS, is_control=True)
    corrupt_and_control[-1] ^= 1

    assert judge(too_large_and_corrupt, batch_bytes_max=10).error_code is ErrorCode.MESSAGE_TOO_LARGE
    assert judge(corrupt_and_control).error_code is ErrorCode.CORRUPT_MESSAGE
