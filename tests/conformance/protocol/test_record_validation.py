"""The broker validates each record of a produced batch, and stores the batch as its topic requires."""

import pytest
from msgspec.structs import replace

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import HEADERS_PER_RECORD_MAX, RECORD_ERRORS_PER_REQUEST_MAX
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import crc_is_valid, decode_header, iter_headers, replace_header
from exactlog.core.record.record_format import decode_records
from exactlog.core.record.record_validation import QUICK_BYTES_MAX
from tests.support.raw_client import BY_NAME, batch_of, produce_request, sequenced

NOW_MS = 1_700_000_000_000
FAR_MS = 4_000_000_000_000
LONG_VALUE = bytes(QUICK_BYTES_MAX + 1)
QUICK_AND_LONG = pytest.mark.parametrize("value", [b"v", LONG_VALUE], ids=["quick", "long"])


def with_max_timestamp(batch, max_timestamp):
    batch, header = bytearray(batch), decode_header(batch)
    replace_header(batch, header, attributes=header.attributes, max_timestamp=max_timestamp)
    return batch


def produce_each(raw, topic, batches):
    parts = tuple(PartitionProduceData(index=index, records=batch) for index, batch in enumerate(batches))
    request = ProduceRequest(acks=-1, topic_data=(TopicProduceData(name=topic.name, partition_data=parts),))
    return raw.ask(request, BY_NAME).responses[0].partition_responses


@QUICK_AND_LONG
def test_response_names_every_invalid_record_and_prefers_invalid_timestamp(raw, value):
    topic = raw.create_topic(cleanup_policy="compact")
    good = NewRecord(value, b"k", timestamp_ms=NOW_MS)
    keyless, late = NewRecord(b"v", timestamp_ms=NOW_MS), NewRecord(b"v", b"k", timestamp_ms=FAR_MS)

    results = [
        raw.produce(topic, with_max_timestamp(build_batch(records, compression=Compression.ZSTD), NOW_MS))
        for records in ([keyless, good, keyless], [good, keyless, late])
    ]

    assert [(each.error_code, [error.batch_index for error in each.record_errors]) for each in results] == [
        (ErrorCode.INVALID_RECORD, [0, 2]),
        (ErrorCode.INVALID_TIMESTAMP, [1, 2]),
    ]
    assert raw.fetch(topic, 0).high_watermark == 0


def test_record_errors_are_limited_per_request_but_each_batch_names_one(raw):
    topic = raw.create_topic(partitions=2, cleanup_policy="compact")
    batch = batch_of(*[b""] * (RECORD_ERRORS_PER_REQUEST_MAX + 1))

    results = produce_each(raw, topic, [batch, batch])

    assert [len(result.record_errors) for result in results] == [RECORD_ERRORS_PER_REQUEST_MAX, 1]


def test_record_with_too_many_headers_is_rejected(raw, topic):
    def produce(count):
        return raw.produce(topic, build_batch([NewRecord(b"", headers=[("", None)] * count)])).error_code

    assert produce(HEADERS_PER_RECORD_MAX) == ErrorCode.NONE
    assert produce(HEADERS_PER_RECORD_MAX + 1) == ErrorCode.INVALID_RECORD


@QUICK_AND_LONG
@pytest.mark.parametrize("claimed", [-1, NOW_MS, FAR_MS])
def test_largest_timestamp_is_corrected_and_a_retry_is_still_a_duplicate(raw, topic, claimed, value):
    producer_id = raw.ask(InitProducerIdRequest(transactional_id=None), 1).producer_id
    records = [NewRecord(b"v", timestamp_ms=NOW_MS + delta) for delta in (0, 9, 4)]
    records[0] = replace(records[0], value=value)
    batch = build_batch(
        records, compression=Compression.ZSTD, producer_id=producer_id, producer_epoch=0, base_sequence=0
    )
    sent = with_max_timestamp(batch, claimed)

    assert [raw.produce(topic, sent).base_offset for _ in range(2)] == [0, 0]

    stored = raw.fetch(topic, 0)
    assert (stored.high_watermark, decode_header(stored.records).max_timestamp) == (3, NOW_MS + 9)
    assert crc_is_valid(stored.records)
    assert raw.list_offset(topic, NOW_MS + 5).offset == 1


@pytest.mark.parametrize("name", ["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"])
def test_batches_are_stored_in_the_codec_of_the_topic(raw, name):
    topic = raw.create_topic(compression_type=name)
    for codec in Compression:
        assert raw.produce(topic, batch_of(b"a" * 500, b"b", compression=codec)).error_code == ErrorCode.NONE

    stored = raw.fetch(topic, 0).records

    codecs = {"producer": list(Compression), "uncompressed": [Compression.NONE] * 5}
    headers = list(iter_headers(stored))
    assert [header.compression for _, header in headers] == (codecs.get(name) or [Compression[name.upper()]] * 5)
    for position, _ in headers:
        assert crc_is_valid(stored, position)
        assert [record.value for record in decode_records(stored, position)] == [b"a" * 500, b"b"]


@pytest.mark.parametrize(("name", "low", "high"), [("gzip", 1, 9), ("lz4", 9, 17), ("zstd", -50, 9)])
def test_higher_compression_level_stores_fewer_bytes(raw, name, low, high):
    batch = batch_of(*[b"flight %d to gate %d" % (number * 7 % 1_000, number % 40) for number in range(1_000)])
    sizes = []
    for level in (low, high):
        topic = raw.create_topic(compression_type=name, **{f"compression_{name}_level": level})
        raw.produce(topic, batch)
        sizes.append(len(raw.fetch(topic, 0).records))

    assert sizes[0] > sizes[1]


def test_batch_that_exceeds_max_message_bytes_after_recompression_is_rejected(raw):
    topic = raw.create_topic(compression_type="uncompressed", max_message_bytes=1_000)

    result = raw.produce(topic, batch_of(bytes(2_000), compression=Compression.GZIP))

    assert result.error_code == ErrorCode.MESSAGE_TOO_LARGE


def test_pipelined_batches_stay_in_order_when_some_take_long(raw, topic):
    producer_id = raw.ask(InitProducerIdRequest(transactional_id=None), 1).producer_id
    values = [LONG_VALUE, b"v", LONG_VALUE, b"v"]
    batches = [sequenced(producer_id, index, value, compression=Compression.ZSTD) for index, value in enumerate(values)]

    raw.send_all(*[(produce_request(topic, batch), BY_NAME) for batch in batches])

    results = [raw.receive().responses[0].partition_responses[0] for _ in batches]
    assert [(result.error_code, result.base_offset) for result in results] == [(0, 0), (0, 1), (0, 2), (0, 3)]
