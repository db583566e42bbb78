"""The one-loop decoder either agrees with the general reader or declines."""

import pytest

from exactlog.client.ports import IsolationLevel
from exactlog.client.wire.fetched_batches import visible_batches
from exactlog.core.codec.compression import Compression
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header, replace_header
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.core.record.plain_batches import decode_plain_batches
from exactlog.core.record.record_format import Record, as_records
from tests.support.stored_bytes import build_marker_batch


def batch(offset, count=1, **options):
    records = [NewRecord(b"v%d" % n, b"k", (("h", None),) * n, 100 + n) for n in range(count)]
    return bytes(build_batch(records, base_offset=offset, **options))


MARKER = build_marker_batch(
    TransactionMarker(is_commit=True, coordinator_epoch=0),
    producer_id=1,
    producer_epoch=0,
    timestamp_ms=0,
    base_offset=13,
)
IN_TRANSACTION = batch(11, 2, producer_id=1, producer_epoch=0, base_sequence=0, is_transactional=True)
RESPONSE = batch(10, leader_epoch=3) + IN_TRANSACTION + MARKER + batch(14, leader_epoch=4)


def read_generally(content):
    batches = visible_batches(
        content,
        (),
        topic_partition=TopicPartition("t", 0),
        from_offset=10,
        isolation=IsolationLevel.READ_COMMITTED,
        end=15,
    )
    found = [(header, list(records)) for header, records in batches]
    return [record for _, records in found for record in records], found[-1][0].next_offset, found[-1][0].leader_epoch


def test_plain_batches_yield_their_records_without_markers():
    records, next_offset, epoch = decode_plain_batches(RESPONSE, 10, 15, as_records)

    assert ([record.offset for record in records], next_offset, epoch) == ([10, 11, 12, 14], 15, 4)
    assert records[2] == Record(12, 101, b"k", b"v1", (("h", None),))


def test_plain_batches_stop_at_the_end_offset():
    assert decode_plain_batches(RESPONSE, 10, 11, as_records) == ([Record(10, 100, b"k", b"v0")], 11, 3)


@pytest.mark.parametrize(
    "second",
    [batch(12), batch(10), batch(11, 5), batch(11, compression=Compression.GZIP), batch(11, append_time_ms=5)],
    ids=["gap", "repeated offset", "crosses the end", "compressed", "append time"],
)
def test_special_batch_declines_the_whole_response(second):
    assert decode_plain_batches(batch(10) + second, 10, 15, as_records) is None


def test_malformed_record_with_a_valid_checksum_declines_the_whole_response():
    malformed = bytearray(batch(11) + b"\0")
    replace_header(malformed, decode_header(malformed), attributes=0, max_timestamp=100)

    assert decode_plain_batches(batch(10) + malformed, 10, 15, as_records) is None


def test_record_that_extends_into_the_next_batch_declines_the_whole_response():
    short = bytearray(batch(10)[:-1])  # the next batch's first byte would pass for its number of headers
    replace_header(short, decode_header(short), attributes=0, max_timestamp=100)

    assert decode_plain_batches(bytes(short) + batch(11), 10, 15, as_records) is None


def test_truncated_response_yields_its_whole_batches():
    for size in range(len(RESPONSE) + 1):
        expected = read_generally(RESPONSE[:size]) if size >= len(batch(10)) else None
        assert decode_plain_batches(RESPONSE[:size], 10, 15, as_records) == expected


def test_flipped_bit_is_declined_unless_the_general_reader_accepts_it_too():
    for bit in range(8 * len(RESPONSE)):
        content = bytearray(RESPONSE)
        content[bit // 8] ^= 1 << bit % 8
        decoded = decode_plain_batches(bytes(content), 10, 15, as_records)
        assert decoded is None or decoded == read_generally(content)
