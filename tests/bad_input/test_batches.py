"""Malformed record batches, as sent by a broken client or read from a corrupt file.

Validation returns an error code and readers raise `DecodeError`. Neither raises another exception, takes long, or
allocates more memory than the limit.
"""

import tracemalloc
from functools import partial

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.record import batch_validation
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import BATCH_OVERHEAD, checksum, crc_is_valid, decode_header, iter_headers
from exactlog.core.record.batch_validation import validate_produced
from exactlog.core.record.record_format import Record, decode_records
from exactlog.core.record.record_validation import InvalidRecords, RecordRules, RequestBudget, ValidRecords

RECORDS = [
    NewRecord(
        b"value " * 10, key=b"key", headers=(("trace", b"\x00\x01"), ("none", None)), timestamp_ms=1_700_000_000_000
    ),
    NewRecord(None, key=b"tombstone", timestamp_ms=1_700_000_000_001),
]
BATCHES = {
    codec.name.lower(): build_batch(RECORDS, compression=codec, producer_id=5, producer_epoch=1, base_sequence=9)
    for codec in Compression
}
EACH_CODEC = pytest.mark.parametrize("batch", BATCHES.values(), ids=BATCHES.keys())


def sealed(batch):
    """Recompute the batch's checksum in place, and return the batch."""
    batch[17:21] = checksum(batch, 0, len(batch)).to_bytes(4)
    return batch


def read(batch):
    """Run every reader on the batch. Return its records, or None if it is malformed."""
    try:
        decode_header(batch)
        list(iter_headers(batch))
        crc_is_valid(batch)
        return list(decode_records(batch))
    except DecodeError:
        return None


@EACH_CODEC
def test_batch_truncated_at_any_byte_is_rejected(batch):
    for size in range(len(batch)):
        assert isinstance(validate_produced(batch[:size], RecordRules(10_000)), InvalidRecords), size
        assert read(batch[:size]) is None, size


@EACH_CODEC
def test_flipped_bit_is_rejected_unless_it_is_in_the_leader_epoch(batch):
    for bit in range(len(batch) * 8):
        flipped = bytearray(batch)
        flipped[bit // 8] ^= 1 << bit % 8

        verdict = validate_produced(flipped, RecordRules(10_000))

        is_leader_epoch = 12 <= bit // 8 < 16
        assert isinstance(verdict, ValidRecords if is_leader_epoch else InvalidRecords), bit
        assert is_leader_epoch or bit // 8 < 8 or read(flipped) is None or not crc_is_valid(flipped), bit


@EACH_CODEC
def test_flipped_bit_with_a_valid_checksum_gives_records_or_decode_error(batch):
    for bit in range(BATCH_OVERHEAD * 8, len(batch) * 8):
        flipped = bytearray(batch)
        flipped[bit // 8] ^= 1 << bit % 8

        records = read(sealed(flipped))

        assert records is None or all(type(record) is Record for record in records), bit


@EACH_CODEC
def test_only_decodable_batches_with_consecutive_offsets_are_accepted(batch):
    for bit in range(BATCH_OVERHEAD * 8, len(batch) * 8):
        flipped = bytearray(batch)
        flipped[bit // 8] ^= 1 << bit % 8
        sealed(flipped)

        verdict = validate_produced(flipped, RecordRules(10_000))

        offsets = [record.offset for record in read(flipped) or ()]
        assert isinstance(verdict, ValidRecords) == (offsets == list(range(len(RECORDS)))), bit


@pytest.mark.own_process
@pytest.mark.parametrize("codec", [codec for codec in Compression if codec is not Compression.NONE])
def test_decompression_bomb_is_rejected_within_the_memory_limit(codec, monkeypatch):
    opened_max = 4 * 1024 * 1024
    monkeypatch.setattr(batch_validation, "RequestBudget", partial(RequestBudget, decompressed_bytes=opened_max))
    bomb = build_batch([NewRecord(bytes(8 * opened_max), key=b"k")], compression=codec)
    assert len(bomb) < opened_max

    tracemalloc.start()
    verdict = validate_produced(bomb, RecordRules(len(bomb), needs_key=True))
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert verdict.error_code is ErrorCode.MESSAGE_TOO_LARGE
    assert str(opened_max) in verdict.message
    assert peak < 3 * opened_max


@pytest.mark.parametrize(
    ("count", "error_code"),
    [
        (2**31 - 1, ErrorCode.MESSAGE_TOO_LARGE),
        (1_000_001, ErrorCode.MESSAGE_TOO_LARGE),
        (1_000_000, ErrorCode.INVALID_RECORD),
    ],
)
def test_huge_record_count_fails_at_the_first_missing_record(count, error_code):
    batch = build_batch(RECORDS)
    batch[57:61] = count.to_bytes(4)
    batch[23:27] = (count - 1).to_bytes(4)
    sealed(batch)

    assert validate_produced(batch, RecordRules(10_000)).error_code is error_code
    with pytest.raises(DecodeError, match="ends inside record 2"):
        list(decode_records(batch))


@pytest.mark.parametrize("junk", [b"", b"\x00", b"GET / HTTP/1.1\r\n\r\n" * 10, bytes(61), bytes(1000), b"\xff" * 1000])
def test_bytes_that_are_not_a_batch_are_rejected(junk):
    assert isinstance(validate_produced(memoryview(junk), RecordRules(10_000)), InvalidRecords)
    assert isinstance(validate_produced(memoryview(junk), RecordRules(10_000, needs_key=True)), InvalidRecords)
