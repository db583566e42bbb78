import msgspec
import pytest
from crc32c import crc32c
from msgspec.structs import replace

from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import (
    BATCH_OVERHEAD,
    assign_offset,
    batch_size,
    crc_is_valid,
    decode_header,
    iter_headers,
    set_log_append_time,
)
from exactlog.core.record.record_format import decode_records

TWO_RECORDS = [NewRecord(b"a", timestamp_ms=1000), NewRecord(b"b", timestamp_ms=900)]


def test_header_layout_matches_kafkas():
    # The layout from Apache Kafka's protocol guide, with a different number in each field.
    encoded = bytes.fromhex(
        "0000000000000101"  # base offset
        "00000102"  # length
        "00000103"  # leader epoch
        "02"  # magic
        "f0000104"  # crc
        "0035"  # attributes: codec 5, transactional, control
        "00000106"  # last offset delta
        "0000000000000107"  # base timestamp
        "0000000000000108"  # max timestamp
        "0000000000000109"  # producer id
        "010a"  # producer epoch
        "0000010b"  # base sequence
        "0000010c"  # record count
    )

    header = decode_header(b"xx" + encoded, 2)

    assert msgspec.structs.astuple(header) == (
        0x101, 0x102, 0x103, 2, 0xF0000104, 0x35, 0x106, 0x107, 0x108, 0x109, 0x10A, 0x10B, 0x10C,
    )  # fmt: skip


def test_derived_values_follow_from_the_fields():
    batch = build_batch(TWO_RECORDS, base_offset=40, producer_id=7, producer_epoch=1, base_sequence=10)

    header = decode_header(batch)

    assert header.size_bytes == len(batch)
    assert (header.base_offset, header.last_offset, header.next_offset) == (40, 41, 42)
    assert header.last_sequence == 11
    assert header.has_producer_id
    assert header.max_timestamp == 1000
    assert (header.is_transactional, header.is_control, header.is_log_append_time) == (False, False, False)


def test_batch_without_a_producer_has_no_last_sequence():
    header = decode_header(build_batch(TWO_RECORDS))

    assert not header.has_producer_id
    assert header.last_sequence == -1
    assert header.compression is Compression.NONE


@pytest.mark.parametrize(("base_sequence", "last_sequence"), [(0, 1), (2**31 - 2, 2**31 - 1), (2**31 - 1, 0)])
def test_last_sequence_wraps_around_to_zero(base_sequence, last_sequence):
    batch = build_batch(TWO_RECORDS, producer_id=1, producer_epoch=0, base_sequence=base_sequence)

    assert decode_header(batch).last_sequence == last_sequence


def test_assigning_offsets_returns_the_updated_header():
    batch = build_batch(TWO_RECORDS, producer_id=1, producer_epoch=2, base_sequence=3)

    told = assign_offset(batch, decode_header(batch), base_offset=1 << 40, leader_epoch=9)

    assert told == decode_header(batch)
    assert (told.base_offset, told.leader_epoch) == (1 << 40, 9)
    assert crc_is_valid(batch)


@pytest.mark.parametrize("codec", list(Compression))
def test_attributes_hold_the_codec_and_flags(codec):
    batch = build_batch(
        TWO_RECORDS, compression=codec, producer_id=1, producer_epoch=0, is_transactional=True, is_control=True
    )

    header = decode_header(batch)

    assert header.compression is codec
    assert (header.is_transactional, header.is_control) == (True, True)


def test_assigning_offset_and_epoch_keeps_the_checksum_valid():
    batch = bytearray(b"before") + build_batch(TWO_RECORDS)
    as_sent = decode_header(batch, 6)

    assign_offset(memoryview(batch)[6:], as_sent, base_offset=1 << 40, leader_epoch=9)

    assert crc_is_valid(batch, 6)
    assert decode_header(batch, 6) == replace(as_sent, base_offset=1 << 40, leader_epoch=9)
    assert batch[:6] == b"before"
    assert [record.offset for record in decode_records(batch, 6)] == [1 << 40, (1 << 40) + 1]


def test_log_append_time_applies_to_all_records_and_updates_the_checksum():
    batch = bytearray(b"before") + build_batch(TWO_RECORDS)

    set_log_append_time(batch, 6, timestamp_ms=5000)

    header = decode_header(batch, 6)
    assert header.is_log_append_time
    assert (header.base_timestamp, header.max_timestamp) == (1000, 5000)
    assert crc_is_valid(batch, 6)
    assert [record.timestamp_ms for record in decode_records(batch, 6)] == [5000, 5000]


def test_checksum_covers_everything_from_the_attributes_on():
    batch = build_batch(TWO_RECORDS)

    for position in range(21, len(batch)):
        flipped = bytearray(batch)
        flipped[position] ^= 1
        assert not crc_is_valid(flipped), position


def test_truncated_batch_fails_the_checksum():
    batch = build_batch(TWO_RECORDS)

    assert crc_is_valid(batch)
    assert not crc_is_valid(batch[:-1])


def test_truncated_batch_fails_even_with_a_checksum_of_the_remainder():
    batch = build_batch(TWO_RECORDS)
    batch[17:21] = crc32c(batch[21:-1]).to_bytes(4)

    assert not crc_is_valid(batch[:-1])


def test_batch_size_needs_only_the_first_twelve_bytes():
    batch = build_batch(TWO_RECORDS)

    assert batch_size(b"before" + batch[:12], 6) == len(batch)


def test_iter_headers_yields_each_header_with_its_position():
    first, second = build_batch(TWO_RECORDS, base_offset=5), build_batch(TWO_RECORDS[:1], base_offset=7)

    found = list(iter_headers(memoryview(first + second)))

    assert found == [(0, decode_header(first)), (len(first), decode_header(second))]


def test_iter_headers_of_empty_bytes_yields_nothing():
    assert list(iter_headers(b"")) == []


def test_truncated_last_batch_raises_unless_may_be_cut_is_set():
    first, second = build_batch(TWO_RECORDS), build_batch(TWO_RECORDS)

    for size in range(1, len(second)):
        cut = first + second[:size]
        assert [position for position, _ in iter_headers(cut, may_be_cut=True)] == [0]
        with pytest.raises(DecodeError):
            list(iter_headers(cut))


def test_may_be_cut_still_rejects_a_malformed_header():
    first, second = build_batch(TWO_RECORDS), build_batch(TWO_RECORDS)
    second[16] = 1

    with pytest.raises(DecodeError, match="magic 1"):
        list(iter_headers(first + second[:-1], may_be_cut=True))


@pytest.mark.parametrize("size", [0, 1, BATCH_OVERHEAD - 1])
def test_truncated_header_raises_decode_error(size):
    with pytest.raises(DecodeError, match=f"{size} remain"):
        decode_header(build_batch(TWO_RECORDS)[:size])


@pytest.mark.parametrize("magic", [0, 1, 3, 255])
def test_magic_other_than_2_raises_decode_error(magic):
    batch = build_batch(TWO_RECORDS)
    batch[16] = magic

    with pytest.raises(DecodeError, match="magic"):
        decode_header(batch)


@pytest.mark.parametrize("length", [-(2**31), -1, 0, 48])
def test_length_below_the_header_size_raises_decode_error(length):
    batch = build_batch(TWO_RECORDS)
    batch[8:12] = length.to_bytes(4, signed=True)

    with pytest.raises(DecodeError, match="less than its header"):
        decode_header(batch)
