"""One request cannot cause unbounded work. The cases come from the API table, so they include every new API."""

import pytest

from bench.worst_requests import NAME, build, entries_of, shapes
from exactlog.broker import dispatch
from exactlog.broker.api_table import API_TABLE
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.message_codec import decoder, encode_bytes
from exactlog.core.codec.message_schema import is_flexible
from exactlog.core.codec.varint import encode_uvarint
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, RequestLimitError
from exactlog.core.model.limits import HEADER_TAGGED_FIELDS_MAX, RESOURCE_MENTIONS_MAX
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.headers import RequestHeader, decode_request_header, encode_request_header
from exactlog.core.protocol.messages.describe_groups import DescribeGroupsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.record_format import SLICE_BYTES
from exactlog.core.record.record_validation import RecordRules, RequestBudget, validate_in_steps, validate_quickly
from exactlog.testing import Broker
from tests.support.broker_fixtures import NO_RETENTION
from tests.support.raw_client import BY_NAME, ConnectionClosed, RawClient, batch_of, encode_request, frame

ENTRIES = 200
"""The limit of this module's broker. It keeps the requests small."""
BYTES_PER_ENTRY_MAX = 400
MIB = 1024 * 1024
EACH_SHAPE = pytest.mark.parametrize("shape", list(shapes()), ids=str)


@pytest.fixture(scope="module")
def limited():
    """A broker with a low limit on entries. Its topic and group `NAME` have large descriptions."""
    with pytest.MonkeyPatch.context() as patch, Broker(config={"in.memory": True, **NO_RETENTION}) as broker:
        patch.setattr(dispatch, "REQUEST_ENTRIES_MAX", ENTRIES)
        yield broker


@pytest.fixture
def large(limited):
    """A connection, and the id of the topic. A previous case may have deleted the topic or the offsets."""
    with RawClient(limited.port) as raw:
        request = MetadataRequest(topics=(MetadataRequestTopic(name=NAME),), allow_auto_topic_creation=False)
        (topic,) = raw.ask(request, 12).topics
        if topic.error_code:
            topic = raw.create_topic(NAME, partitions=40)
        parts = tuple(
            OffsetCommitRequestPartition(partition_index=at, committed_metadata="m" * 1_000) for at in range(40)
        )
        raw.ask(OffsetCommitRequest(group_id=NAME, topics=(OffsetCommitRequestTopic(name=NAME, partitions=parts),)), 8)
        yield raw, topic.topic_id


def response_size(raw, request, version):
    """Return the size of the response, or None if the broker closes the connection."""
    raw.send_bytes(frame(encode_request(request, version)))
    try:
        return len(raw.receive_frame())
    except ConnectionClosed:
        return None


@EACH_SHAPE
def test_entries_up_to_the_limit_get_a_response_and_more_close_the_connection(large, shape):
    raw, topic_id = large
    within, beyond = (build(shape, count, are_distinct=True, topic_id=topic_id) for count in (ENTRIES, ENTRIES + 10))
    assert entries_of(within) <= ENTRIES < entries_of(beyond)

    assert response_size(raw, within, shape.version) is not None
    assert response_size(raw, beyond, shape.version) is None


@EACH_SHAPE
def test_repeated_entries_do_not_multiply_a_large_response(large, shape):
    raw, topic_id = large
    once = build(shape, 0, are_distinct=False, topic_id=topic_id)
    single = response_size(raw, once, shape.version)

    repeated = response_size(raw, build(shape, ENTRIES, are_distinct=False, topic_id=topic_id), shape.version)

    assert repeated is None or repeated <= RESOURCE_MENTIONS_MAX * single + ENTRIES * BYTES_PER_ENTRY_MAX


def unknown_tags(count):
    return encode_uvarint(count) + b"".join(encode_uvarint(1_000 + tag) + b"\0" for tag in range(count))


@pytest.mark.parametrize("api", [APIS[key] for key in API_TABLE], ids=lambda api: api.name)
def test_tagged_fields_count_as_entries(api):
    version = api.versions.highest
    body = encode_bytes(api.request(), version)
    decode = decoder(api.request, version, entries_max=ENTRIES)
    if not is_flexible(api.request, version):
        assert decode(body + unknown_tags(ENTRIES + 1), 0)[1] == len(body)  # trailing bytes are not read
        return

    assert decode(body[:-1] + unknown_tags(ENTRIES), 0)[0] == api.request()
    with pytest.raises(RequestLimitError):
        decode(body[:-1] + unknown_tags(ENTRIES + 1), 0)


def test_tagged_fields_of_the_request_header_are_limited():
    header = encode_request_header(RequestHeader(18, 3, 1, "raw"))[:-1]

    assert decode_request_header(header + unknown_tags(HEADER_TAGGED_FIELDS_MAX))[0].api_key == 18
    with pytest.raises(DecodeError):
        decode_request_header(header + unknown_tags(HEADER_TAGGED_FIELDS_MAX + 1))


def test_resource_may_be_described_a_few_times_in_one_request(large):
    raw, _ = large

    assert len(raw.ask(DescribeGroupsRequest(groups=(NAME,) * RESOURCE_MENTIONS_MAX), 5).groups) == 4
    assert response_size(raw, DescribeGroupsRequest(groups=(NAME,) * (RESOURCE_MENTIONS_MAX + 1)), 5) is None


def test_topic_id_with_different_names_is_described_once(large):
    raw, topic_id = large
    topics = tuple(MetadataRequestTopic(topic_id=topic_id, name=str(number)) for number in range(10))

    assert len(raw.ask(MetadataRequest(topics=topics), 12).topics) == 1


@pytest.mark.slow
def test_decompressed_size_is_limited_per_batch_and_per_request(large):
    raw, _ = large
    fits, too_large = (batch_of(bytes(size * MIB), compression=Compression.ZSTD) for size in (60, 65))
    batches = [too_large, fits, fits, fits, fits]
    parts = tuple(PartitionProduceData(index=index, records=batch) for index, batch in enumerate(batches))

    response = raw.ask(ProduceRequest(acks=1, topic_data=(TopicProduceData(name=NAME, partition_data=parts),)), BY_NAME)

    codes = [part.error_code for part in response.responses[0].partition_responses]
    assert codes == [ErrorCode.MESSAGE_TOO_LARGE, 0, 0, 0, ErrorCode.MESSAGE_TOO_LARGE]


def test_long_batch_is_decompressed_in_a_thread_and_scanned_in_slices():
    count = 2 * MIB // SLICE_BYTES + 8
    batch = build_batch([NewRecord(bytes(SLICE_BYTES))] * count, compression=Compression.ZSTD)
    header, rules = decode_header(batch), RecordRules(MIB)
    assert validate_quickly(batch, header, rules, RequestBudget()) is None

    steps = validate_in_steps(batch, header, rules, RequestBudget())
    decompress = next(steps)

    assert [steps.send(decompress()), *steps] == [None] * count
