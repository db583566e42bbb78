"""Rewriting a batch with fewer records keeps those records unchanged and updates the header."""

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import (
    BATCH_OVERHEAD,
    DELETE_HORIZON_BIT,
    HEADER,
    crc_is_valid,
    decode_header,
)
from exactlog.core.record.batch_rewriting import KeptRecords, empty_batch, filler_batch, is_filler, keep_records
from exactlog.core.record.key_scan import RecordSelection
from exactlog.core.record.record_format import decode_records, open_records

FIRST_MS = 1_762_539_302_883
HORIZON_MS = FIRST_MS + 86_400_000
RECORDS = [
    NewRecord(b"v", b"k", headers=(("größe", b"1"), ("", None)), timestamp_ms=FIRST_MS),
    NewRecord(None, b"k", timestamp_ms=FIRST_MS + 500),
    NewRecord(b"", None, timestamp_ms=FIRST_MS - 70),
    NewRecord(b"w" * 300, b"", timestamp_ms=FIRST_MS + 3),
]


def batch_of(**fields):
    return build_batch(
        RECORDS,
        base_offset=400,
        leader_epoch=5,
        producer_id=9,
        producer_epoch=2,
        base_sequence=2**31 - 2,
        is_transactional=True,
        **fields,
    )


def rewritten(batch, keep, *, horizon_ms=None):
    header = decode_header(batch)
    cursor, records = open_records(batch, header), []
    while cursor.advance():
        records.append((cursor.content[cursor.start : cursor.position], cursor.timestamp_delta))
    contents, deltas = zip(*(records[index] for index in keep), strict=True)
    kept = KeptRecords(b"".join(contents), len(contents), max(deltas))
    return keep_records(header, kept, delete_horizon_ms=horizon_ms)


def selected(batch):
    selection = RecordSelection(open_records(batch, decode_header(batch)), 0, {}, 0)
    assert selection.scan()
    return selection


@pytest.mark.parametrize("compression", list(Compression))
@pytest.mark.parametrize("keep", [(0,), (1, 3), (2,), (0, 1, 2, 3)])
@pytest.mark.parametrize("horizon_ms", [None, HORIZON_MS])
def test_kept_records_are_unchanged(compression, keep, horizon_ms):
    batch = batch_of(compression=compression)
    before, left = list(decode_records(batch)), rewritten(batch, keep, horizon_ms=horizon_ms)
    assert list(decode_records(left)) == [before[index] for index in keep]
    assert crc_is_valid(left)
    old, new = decode_header(batch), decode_header(left)
    assert new.record_count == len(keep)
    assert new.compression is compression
    assert new.max_timestamp == max(before[index].timestamp_ms for index in keep)
    assert new.base_timestamp == (old.base_timestamp if horizon_ms is None else horizon_ms)
    assert new.attributes == old.attributes | (DELETE_HORIZON_BIT if horizon_ms else 0)
    for name in ("base_offset", "last_offset_delta", "leader_epoch", "producer_id", "producer_epoch", "last_sequence"):
        assert getattr(new, name) == getattr(old, name)


def test_keeping_all_records_gives_identical_bytes():
    batch = batch_of()
    assert rewritten(batch, (0, 1, 2, 3)) == batch


def test_second_rewrite_after_a_delete_horizon_keeps_record_timestamps():
    left = rewritten(rewritten(batch_of(), (0, 1), horizon_ms=HORIZON_MS), (1,))
    (record,) = decode_records(left)
    assert (record.offset, record.timestamp_ms) == (401, FIRST_MS + 500)
    assert decode_header(left).base_timestamp == HORIZON_MS


def test_delete_horizon_is_skipped_if_the_timestamp_delta_would_overflow():
    batch = build_batch([NewRecord(None, b"k", timestamp_ms=-(2**63) + 5)])
    assert rewritten(batch, (0,), horizon_ms=HORIZON_MS) == batch


def test_log_append_time_is_preserved():
    left = rewritten(batch_of(append_time_ms=FIRST_MS + 9), (0,), horizon_ms=HORIZON_MS)
    assert decode_header(left).max_timestamp == FIRST_MS + 9
    assert [record.timestamp_ms for record in decode_records(left)] == [FIRST_MS + 9]


@pytest.mark.parametrize("compression", [Compression.NONE, Compression.ZSTD])
def test_emptied_batch_keeps_its_offsets_and_producer(compression):
    old = decode_header(batch_of(compression=compression))
    left = empty_batch(old)
    new = decode_header(left)
    assert len(left) == BATCH_OVERHEAD
    assert crc_is_valid(left)
    assert list(decode_records(left)) == []
    assert new.is_transactional
    assert new.max_timestamp == old.max_timestamp
    for name in ("base_offset", "last_offset", "leader_epoch", "producer_id", "producer_epoch", "last_sequence"):
        assert getattr(new, name) == getattr(old, name)
    assert not is_filler(new)


def test_filler_batch_has_no_producer_and_is_idempotent():
    left = filler_batch(decode_header(batch_of()))
    header = decode_header(left)
    assert is_filler(header)
    assert crc_is_valid(left)
    assert (header.base_offset, header.last_offset, header.is_transactional) == (400, 403, False)
    assert header.max_timestamp == FIRST_MS + 500
    assert filler_batch(header) == left


@pytest.mark.parametrize("record_count", [3, 5, -1])
def test_wrong_record_count_raises_decode_error(record_count):
    batch = bytearray(batch_of())
    fields = list(HEADER.unpack_from(batch))
    fields[-1] = record_count
    HEADER.pack_into(batch, 0, *fields)
    with pytest.raises(DecodeError):
        selected(batch)


@pytest.mark.parametrize("position", range(BATCH_OVERHEAD, BATCH_OVERHEAD + 40))
def test_corrupted_records_raise_decode_error_or_stay_in_bounds(position):
    batch = batch_of()
    for value in (0x00, 0x7F, 0x80, 0xFF):
        batch[position] = value
        try:
            selection = selected(batch)
        except DecodeError:
            continue
        assert len(selection.content()) <= len(batch) - BATCH_OVERHEAD
