"""Offset checks of fetched batches, and resuming after a corrupt one."""

import pytest

from exactlog.client.ports import DamagedBatchError
from exactlog.client.wire.located_headers import located_headers, offset_after
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch

PLACE = TopicPartition("orders", 0)
BASE, LENGTH, MAGIC, LAST_DELTA = 0, 8, 16, 23  # byte positions of the header fields


@pytest.fixture
def batches():
    """Three batches of three records each, from offset 10 on."""
    return [build_batch([NewRecord(b"x", timestamp_ms=0)] * 3, base_offset=offset) for offset in (10, 13, 16)]


def respond(batches, which=0, at=0, change=b""):
    found = [bytearray(batch) for batch in batches]
    found[which][at : at + len(change)] = change
    return b"".join(found)


def offsets(records, from_offset=10, end=19, *, is_end_newer=True):
    found = located_headers(records, topic_partition=PLACE, from_offset=from_offset, end=end, is_end_newer=is_end_newer)
    return [header.base_offset for _, header in found]


@pytest.mark.parametrize("from_offset", [10, 11, 12])
def test_first_batch_may_start_before_the_fetch_offset(batches, from_offset):
    assert offsets(respond(batches), from_offset) == [10, 13, 16]


def test_batches_may_have_offset_gaps(batches):
    assert offsets(respond([batches[0], batches[2]]), 8) == [10, 16]


def test_last_batch_may_be_truncated(batches):
    assert offsets(respond(batches)[:-1]) == [10, 13]


@pytest.mark.parametrize("end", [10, 12, 13, 15, 16])
def test_batch_past_a_stale_high_watermark_is_left_for_the_next_fetch(batches, end):
    taken = offsets(respond(batches), end=end, is_end_newer=False)

    assert taken == [offset for offset in (10, 13, 16) if offset + 3 <= end]


def test_batch_past_a_fresh_high_watermark_is_corrupt(batches):
    records = respond(batches, 2, BASE, (1_000).to_bytes(8, "big"))

    assert offsets(records) == [10, 13]  # the last batch may just be newer
    with pytest.raises(DamagedBatchError, match=r"offset 16 .* 1000 to"):
        offsets(records[len(batches[0]) + len(batches[1]) :], 16)


@pytest.mark.parametrize("base_offset", [0, 12, 14, 1_000])
def test_batch_with_impossible_offsets_is_corrupt(batches, base_offset):
    records = respond(batches, 1, BASE, base_offset.to_bytes(8, "big"))
    with pytest.raises(DamagedBatchError, match=f"offset 13 .* {base_offset} to") as told:
        offsets(records)
    assert (told.value.offset, told.value.next_offset) == (13, 16)


def test_batch_ending_before_the_fetch_offset_is_corrupt(batches):
    with pytest.raises(DamagedBatchError, match="offset 13"):
        offsets(respond(batches), 13)


@pytest.mark.parametrize(("at", "change"), [(MAGIC, b"\x01"), (LENGTH, bytes(4)), (LENGTH, b"\xff" * 4)])
def test_malformed_batch_still_reports_its_extent(batches, at, change):
    with pytest.raises(DamagedBatchError, match=r"orders-0.*offset 13\b") as told:
        offsets(respond(batches, 1, at, change))
    assert (told.value.offset, told.value.next_offset) == (13, 16)
    assert isinstance(told.value, DecodeError)


def test_batch_longer_than_the_response_is_corrupt(batches):
    with pytest.raises(DamagedBatchError, match="whole batch") as told:
        offsets(respond(batches, 0, LENGTH, b"\x7f\x00\x00\x00"))
    assert (told.value.offset, told.value.next_offset) == (10, 13)


def test_read_resumes_after_a_batch_with_wrong_offsets(batches):
    records = respond(batches, 0, LAST_DELTA, b"\x00\x00\x10\x00")
    assert offset_after(records, 0, begin=10) == 13
    assert offset_after(records[: len(batches[0])], 0, begin=10) == 11  # no following batch shows where it ends
